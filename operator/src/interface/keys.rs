//! The keys of a cluster, and what is derived from them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};
use slotmesh_map::identity::Keypair;
use slotmesh_map::seal::SealKey;
use slotmesh_planner::RotationStep;

use super::ca::CaKey;
use crate::children::router::operator_token;

/// The keys that a rotation replaces together.
#[derive(Clone, Debug)]
pub struct KeySet {
    /// Signs the certificates of members and of the operator.
    pub ca: CaKey,
    /// Signs maps.
    pub map: Keypair,
    /// Seals records.
    pub seal: SealKey,
}

/// The secrets of a cluster. They are stored only in the operator's namespace.
#[derive(Debug)]
pub struct ClusterKeys {
    /// The keys that sign and seal.
    pub signing: KeySet,
    /// During a rotation: the coming or the former keys, which are trusted too.
    pub other: Option<KeySet>,
    /// The step of the rotation that is under way.
    pub step: Option<RotationStep>,
    /// The request for the last rotation that has begun.
    pub request: Option<String>,
    /// With it routers report load. It is in the agents' pod template, so no rotation changes it.
    pub load_token: Option<String>,
    /// The seal key replaces a lost one: records of lower eras are sealed anew, once.
    pub seals_from_era: Option<u32>,
}

impl ClusterKeys {
    /// The keys that are trusted, those that sign first.
    pub fn trusted(&self) -> impl Iterator<Item = &KeySet> {
        std::iter::once(&self.signing).chain(&self.other)
    }

    /// The PEM bundle of the trusted CAs.
    #[must_use]
    pub fn ca_bundle(&self) -> String {
        let certificates = self.trusted().map(|keys| keys.ca.certificate_pem());
        Vec::from_iter(certificates).join("\n")
    }

    /// The public keys that verify maps, in base64, one a line.
    #[must_use]
    pub fn map_key_lines(&self) -> String {
        let line = |keys: &KeySet| STANDARD.encode(keys.map.public().as_bytes()) + "\n";
        self.trusted().map(line).collect()
    }

    /// The token with which the operator has routers park slots. Routers confirm no step of a
    /// rotation, so their kubelets get two steps to deliver the new hash.
    #[must_use]
    pub fn operator_token(&self) -> String {
        let old = self.other.as_ref();
        let old = old.filter(|_| self.step == Some(RotationStep::Switching));
        operator_token(&old.unwrap_or(&self.signing).seal)
    }

    /// SHA-256 of each operator token that routers accept, in hex, one a line.
    #[must_use]
    pub fn operator_token_lines(&self) -> String {
        let line = |keys: &KeySet| hex::encode(Sha256::digest(operator_token(&keys.seal))) + "\n";
        self.trusted().map(line).collect()
    }
}
