//! Finds the binaries of Kubernetes, or builds them once from pinned Go modules.
//!
//! The folder `KUBEBUILDER_ASSETS` comes first, then binaries that were built before, then `PATH`;
//! binaries in that folder and on `PATH` must report a fitting version. Missing binaries are built
//! from `e2e/kubernetes/` into the user's cache, under a key of everything that influences a build.
//! All of them are one binary, because they share most of their code. `SLOTMESH_KUBERNETES` chooses
//! another version for the three servers, which are then a binary of their own.

mod build;
#[cfg(test)]
mod tests;
mod version;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::process::Command;

use crate::run_folder::cache_folder;
use version::Version;

/// Longest time for a binary to print its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The user's own folder of binaries; envtest uses the same variable.
const CHOSEN: &str = "KUBEBUILDER_ASSETS";

/// One program, and the version that it must print.
struct Asset {
    name: &'static str,
    version_arguments: &'static [&'static str],
    // Minor versions must be equal: `v1.35` does not fit `v1.3`. MINOR stands for that of
    // Kubernetes.
    fits: &'static str,
}

const ASSETS: [Asset; 6] = [
    Asset {
        name: "etcd",
        version_arguments: &["--version"],
        fits: "etcd Version: 3.6",
    },
    Asset {
        name: "kube-apiserver",
        version_arguments: &["--version"],
        fits: "Kubernetes v1.MINOR",
    },
    Asset {
        name: "kube-controller-manager",
        version_arguments: &["--version"],
        fits: "Kubernetes v1.MINOR",
    },
    Asset {
        name: "kube-scheduler",
        version_arguments: &["--version"],
        fits: "Kubernetes v1.MINOR",
    },
    Asset {
        name: "kubectl",
        version_arguments: &["version", "--client"],
        fits: "Client Version: v1.MINOR",
    },
    Asset {
        name: "helm",
        version_arguments: &["version", "--short"],
        fits: "v4.1",
    },
];

/// Paths of all binaries.
#[derive(Clone, Debug)]
pub struct Assets {
    paths: BTreeMap<&'static str, PathBuf>,
}

impl Assets {
    /// Finds or builds the binaries; `say` receives lines about the progress.
    ///
    /// # Errors
    /// When something is missing that cannot be built.
    pub async fn ensure(mut say: impl FnMut(&str)) -> Result<Self> {
        let (of_tools, of_servers) = (Version::of_go_mod()?, Version::of_environment()?);
        let version_of = |asset: &Asset| match asset.name.starts_with("kube-") {
            true => &of_servers,
            false => &of_tools,
        };
        let mut versions = vec![&of_tools, &of_servers];
        versions.dedup();
        let mut paths = BTreeMap::new();
        for version in versions {
            let sources = Sources::of_environment(version.clone(), &mut say)?;
            let mut missing = Vec::new();
            for asset in ASSETS.iter().filter(|asset| version_of(asset) == version) {
                match sources.find(asset, &mut say).await {
                    Some(path) => drop(paths.insert(asset.name, path)),
                    None => missing.push(asset.name),
                }
            }
            build::build(version, &missing, &sources.cache, &mut say).await?;
            paths.extend(
                missing
                    .into_iter()
                    .map(|name| (name, sources.cache.join(name))),
            );
        }
        Ok(Self { paths })
    }

    /// Path of the binary with this name.
    ///
    /// # Errors
    /// When there is none of that name.
    pub fn path(&self, name: &str) -> Result<&Path> {
        self.paths
            .get(name)
            .map(PathBuf::as_path)
            .with_context(|| format!("no binary {name}"))
    }
}

/// Builds more programs of `e2e/kubernetes/`, once: those that only some callers need, such as
/// `kubelet`. Returns the folder that they are in.
///
/// # Errors
/// When they cannot be built.
pub async fn build(names: &[&str], mut say: impl FnMut(&str)) -> Result<PathBuf> {
    let version = Version::of_go_mod()?;
    let folder = built_folder(&version)?;
    build::build(&version, names, &folder, &mut say).await?;
    Ok(folder)
}

/// The folder of programs that were built from these sources.
fn built_folder(version: &Version) -> Result<PathBuf> {
    Ok(cache_folder()?
        .join("kubernetes")
        .join(build::key(version)?))
}

/// Where to look for binaries.
struct Sources {
    version: Version,
    chosen: Option<PathBuf>,
    cache: PathBuf,
    path: Vec<PathBuf>,
}

impl Sources {
    fn of_environment(version: Version, say: &mut impl FnMut(&str)) -> Result<Self> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let chosen = std::env::var_os(CHOSEN).filter(|folder| !folder.is_empty());
        let chosen = chosen.map(PathBuf::from);
        if let Some(folder) = chosen.as_ref().filter(|folder| !folder.is_dir()) {
            let folder = folder.display();
            say(&format!(
                "{CHOSEN} names {folder}, which is no folder: not used"
            ));
        }
        Ok(Self {
            chosen,
            cache: built_folder(&version)?,
            version,
            path: std::env::split_paths(&path).collect(),
        })
    }

    /// If the user chose a folder and a program in it is not used, `say` gets the reason. The
    /// folder need not be complete: that of envtest has no controllers.
    async fn find(&self, asset: &Asset, say: &mut impl FnMut(&str)) -> Option<PathBuf> {
        let chosen = self.chosen.as_ref().map(|folder| folder.join(asset.name));
        if let Some(chosen) = chosen.filter(|chosen| chosen.exists()) {
            match fits(asset, self.version.minor(), &chosen).await {
                Ok(()) => return Some(chosen),
                Err(why) => say(&format!("{CHOSEN}/{} {why}: not used", asset.name)),
            }
        }
        // A built program was renamed to its place as a whole, under a key of its sources: its
        // version need not be checked.
        let built = self.cache.join(asset.name);
        if built.is_file() {
            return Some(built);
        }
        for folder in &self.path {
            let candidate = folder.join(asset.name);
            if candidate.is_file() && fits(asset, self.version.minor(), &candidate).await.is_ok() {
                return Some(candidate);
            }
        }
        None
    }
}

/// Asks a binary for its version; the error says why it does not fit.
async fn fits(asset: &Asset, minor: &str, path: &Path) -> Result<(), String> {
    let output = Command::new(path)
        .args(asset.version_arguments)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .env("HOME", std::env::temp_dir())
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let printed = match tokio::time::timeout(VERSION_TIMEOUT, output).await {
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stdout).into_owned(),
        Ok(Err(error)) => return Err(format!("cannot be run ({error})")),
        Err(_) => {
            return Err(format!(
                "says nothing within {} s",
                VERSION_TIMEOUT.as_secs()
            ));
        }
    };
    let fits = asset.fits.replace("MINOR", minor);
    if names_version(&printed, &fits) {
        return Ok(());
    }
    let (begin, version) = fits.rsplit_once(' ').unwrap_or(("", &fits));
    let line = printed.lines().find(|line| line.starts_with(begin));
    let version_found = line.and_then(|line| line.get(begin.len()..));
    let version_found = version_found.map_or("nothing of its version", str::trim);
    Err(format!("says {version_found}, {version} is needed"))
}

/// Whether the output names that version: at the start of a line, and not as the start of a longer
/// number.
fn names_version(printed: &str, version: &str) -> bool {
    printed
        .lines()
        .filter_map(|line| line.strip_prefix(version))
        .any(|rest| !rest.starts_with(|next: char| next.is_ascii_digit()))
}
