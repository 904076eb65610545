//! What an agent tells the operator about the Valkey servers on its node.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use slotmesh_map::bounded;
use slotmesh_map::limits::REASON_BYTES_MAX;
use slotmesh_map::map::ServerId;
use slotmesh_map::slot::SlotSet;

/// What an agent saw of a Valkey server on its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServerReport {
    /// Its ID.
    pub id: ServerId,
    /// At most [`crate::limits::LOSSES_MAX`]. The agent repeats each for 10 minutes, because a poll
    /// can fail, and the operator can change.
    #[serde(deserialize_with = "bounded::list::<_, _, { crate::limits::LOSSES_MAX }>")]
    pub losses: Vec<Loss>,
    /// Its slots, if it cannot migrate them and they are at most
    /// [`crate::limits::FIXED_RANGES_MAX`] ranges.
    pub fixed_slots: Option<SlotSet>,
}

/// The memory of a Valkey primary, in bytes. It limits planned moves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServerMemory {
    /// What its keys take.
    pub used: u64,
    /// What moves can add without evicting a key.
    pub free: u64,
    /// Whether it evicts keys.
    pub eviction: Eviction,
    /// Its largest slots, each with its estimated size.
    #[serde(deserialize_with = "bounded::list::<_, _, { crate::limits::LARGE_SLOTS_MAX }>")]
    pub large_slots: Vec<(u16, u64)>,
    /// No other slot is larger than this.
    pub other_slots: u64,
}

/// Whether a server makes room by evicting any of its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Eviction {
    /// It has no limit, or no `allkeys-…` policy.
    #[default]
    Never,
    /// It will when it is full.
    WhenFull,
    /// It is full, so its clients' writes do that already.
    Ongoing,
}

/// A server took slots without all of their keys, or a replica has lost its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Loss {
    /// When it took them, by its agent's clock.
    pub at_unix_seconds: u64,
    /// Number of the slots. With 0 the server is a replica that had synced from a stranger.
    pub slots: u16,
    /// Why their keys were not waited for.
    pub cause: LossCause,
    /// A replica that was not in sync took over. Otherwise the slots started empty.
    pub took_old_copy: bool,
}

/// Why keys were given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LossCause {
    /// The hold time ended, or is 0, while a disk is away.
    HoldOver,
    /// The pod returned with an empty or another volume.
    FolderLost,
    /// The server is gone or restarted empty, and had no disk and no replica in sync.
    NoCopy,
}

/// What keeps a Valkey server from having the slots that the map gives it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ServerProblem {
    /// The agent has no password, because the Secret or its key is missing.
    PasswordMissing,
    /// The agent has no CA certificate, because the Secret or its key is missing.
    CaMissing,
    /// The server accepts neither the user nor the password.
    PasswordRefused,
    /// The user may not run a command that is needed.
    CommandRefused,
    /// The server's certificate is not accepted, or it speaks no TLS.
    TlsFailed,
    /// The server does not run in cluster mode.
    NotInClusterMode,
    /// It is a replica of another server.
    Replica,
    /// It does not answer the agent.
    Unreachable,
    /// It has lacked slots for a while, for another reason.
    Differs,
    /// TLS fails, with the cause.
    TlsRefused(Cause),
    /// The server at its address is in a cluster with servers that no map lists.
    OfAnotherCluster,
    /// The server cannot migrate keys. The cause names the target and the servers' error.
    MoveFailed(Cause),
    /// It lacks `cluster-replica-no-failover yes`.
    FailsOverItself,
    /// Replicas need Valkey 9 or later.
    TooOldForReplicas,
    /// It cannot attach to its primary, sync with it or take over from it.
    ReplicationFailed(Cause),
    /// It does not take its slots, because their keys are on a server that is away. The cause names
    /// that server.
    AwaitsKeys(Cause),
    /// It does not take slots, because the servers' own records say that their keys are on the disk
    /// of a server that is away.
    AwaitsDisk {
        /// Name of that server's pod, if it is known.
        pod: Option<Cause>,
        /// That server, as in "server 3f9a1c2e, last at 10.0.1.7".
        server: Cause,
        /// Number of the slots.
        slots: u16,
        /// When the wait ends; `None` if it is without end.
        until_unix_seconds: Option<u64>,
    },
    /// It does not take slots, because a server that may have their keys lives, and does not answer
    /// this agent. The cause is that server's pod or address.
    AwaitsAnswer(Cause),
    /// The server at that address still serves slots that this one should have. No map lists it, so
    /// no agent migrates them.
    SourceWithoutAgent(Cause),
    /// It and that pod belong to two clusters which both have some of the same slots. Joining them
    /// would delete the keys of one side, so they stay apart until a person deletes the pods and
    /// volumes of the side to give up. The cause is the server's own pod if that is the side: it
    /// has returned with its keys and a new ID. [`ServerProblem::twin_at`] makes one more kind.
    ConflictingKeys(Cause),
    /// It has slots, and still reads their keys from its disk.
    Loading,
    /// It lives, and answers no question: a script, a function or `CLIENT PAUSE` blocks it.
    Busy,
}

/// Wire version 6 has no variant for a twin, and marks one by this prefix.
const TWIN_AT: &str = "a copy of a server at ";

impl ServerProblem {
    /// A second process at that address has the node ID of a listed server.
    #[must_use]
    pub fn twin_at(address: IpAddr) -> Self {
        Self::ConflictingKeys(format!("{TWIN_AT}{address}").into())
    }

    /// The address that was given to [`Self::twin_at`].
    #[must_use]
    pub fn twin(&self) -> Option<IpAddr> {
        let Self::ConflictingKeys(Cause(other)) = self else {
            return None;
        };
        other.strip_prefix(TWIN_AT)?.parse().ok()
    }
}

/// Text for a condition's message: one line of at most [`REASON_BYTES_MAX`] bytes, whatever
/// a server or a member sent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "String")]
pub struct Cause(Box<str>);

impl<T: AsRef<str>> From<T> for Cause {
    fn from(text: T) -> Self {
        let printable = |c: char| if c.is_ascii_graphic() { c } else { ' ' };
        Self(
            text.as_ref()
                .chars()
                .take(REASON_BYTES_MAX)
                .map(printable)
                .collect(),
        )
    }
}

impl std::fmt::Display for Cause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_keep_their_numbers() {
        let awaits_disk = ServerProblem::AwaitsDisk {
            pod: None,
            server: "server 3f9a1c2e".into(),
            slots: 7,
            until_unix_seconds: None,
        };
        for (problem, number) in [
            (ServerProblem::TlsFailed, 4),
            (ServerProblem::Differs, 8),
            (ServerProblem::MoveFailed("OOM".into()), 11),
            (ServerProblem::AwaitsKeys("a".into()), 15),
            (awaits_disk, 16),
            (ServerProblem::AwaitsAnswer("a".into()), 17),
            (ServerProblem::SourceWithoutAgent("a".into()), 18),
            (ServerProblem::ConflictingKeys("a".into()), 19),
            (ServerProblem::Loading, 20),
            (ServerProblem::Busy, 21),
        ] {
            assert_eq!(postcard::to_stdvec(&problem).unwrap()[0], number);
        }
    }

    #[test]
    fn the_longest_address_of_a_twin_arrives_whole() {
        let address = IpAddr::from([0xfdff; 8]);
        let bytes = postcard::to_stdvec(&ServerProblem::twin_at(address)).unwrap();
        let problem: ServerProblem = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(problem.twin(), Some(address));
        let rival = ServerProblem::ConflictingKeys("10.0.0.1:6379".into());
        assert_eq!(rival.twin(), None);
    }

    #[test]
    fn a_cause_that_arrives_is_one_short_line() {
        let bytes = postcard::to_stdvec(&"a\n".repeat(1000)).unwrap();
        let cause: Cause = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(cause.to_string(), "a ".repeat(REASON_BYTES_MAX / 2));
    }
}
