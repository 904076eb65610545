//! The software bill of materials of an image, in CycloneDX: its files, the packages of its C
//! library, and the crates that cargo-auditable has listed in its programs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::debian::DebianPackage;
use crate::image::{Image, sha256};

/// The tools of the project cargo-auditable that write and read the list, with their versions.
const TOOLS: [(&str, &str); 2] = [("cargo-auditable", "0.7.7"), ("rust-audit-info", "0.5.4")];

/// The folder with the tools.
#[derive(Debug)]
pub struct Tools(PathBuf);

#[derive(Deserialize)]
struct Embedded {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    version: String,
    /// `build` for a crate that only runs in the compiler.
    kind: Option<String>,
}

impl Tools {
    /// Installs them below that folder, unless they are there.
    ///
    /// # Errors
    /// When one cannot be built.
    pub fn install(root: &Path) -> Result<Self> {
        let mut cargo = Command::new("cargo");
        cargo
            .args(["install", "--locked", "--debug", "--root"])
            .arg(root);
        cargo.args(TOOLS.map(|(name, version)| format!("{name}@{version}")));
        let status = cargo.status().context("cannot run cargo")?;
        ensure!(status.success(), "cargo install failed, see above");
        Ok(Self(root.join("bin")))
    }

    /// `cargo`, such that `build` puts the list of dependencies into each program.
    #[must_use]
    pub fn cargo(&self) -> Command {
        let mut cargo = Command::new(self.0.join("cargo-auditable"));
        cargo.arg("auditable");
        cargo
    }

    /// The document for an image with that digest, whose `programs` have the list.
    ///
    /// # Errors
    /// When a file cannot be read, or a program has no list.
    pub fn sbom(&self, image: &Image, digest: &str, programs: &[(&str, PathBuf)]) -> Result<Value> {
        let mut components = BTreeMap::new();
        for (place, file) in &image.files {
            let hash = json!({"alg": "SHA-256", "content": sha256(&fs::read(file)?)});
            let component = json!({"type": "file", "name": place, "hashes": [hash]});
            components.insert(place.clone(), component);
        }
        for package in DebianPackage::all_in(image) {
            let DebianPackage { name, version, .. } = &package;
            let purl = package.purl();
            let component =
                json!({"type": "library", "name": name, "version": version, "purl": purl});
            components.insert(purl, component);
        }
        for (_, program) in programs {
            for Package {
                name,
                version,
                kind,
            } in self.packages_in(program)?
            {
                if kind.as_deref() != Some("build") {
                    let purl = format!("pkg:cargo/{name}@{}", version.replace('+', "%2B"));
                    let component =
                        json!({"type": "library", "name": name, "version": version, "purl": purl});
                    components.insert(purl, component);
                }
            }
        }
        Ok(json!({
            "bomFormat": "CycloneDX",
            "specVersion": "1.5",
            "version": 1,
            "metadata": {"component": {"type": "container", "name": image.reference, "version": digest}},
            "components": Vec::from_iter(components.into_values()),
        }))
    }

    fn packages_in(&self, program: &Path) -> Result<Vec<Package>> {
        let output = Command::new(self.0.join("rust-audit-info"))
            .arg(program)
            .output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {said}", program.display());
        Ok(serde_json::from_slice::<Embedded>(&output.stdout)?.packages)
    }
}
