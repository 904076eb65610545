//! The cgroups of nodes: each node has one in every hierarchy, and its kubelet puts the pods there.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

const ROOT: &str = "/sys/fs/cgroup";
/// Longest wait for the end of processes that were killed.
const END: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

fn hierarchies() -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(ROOT).with_context(|| format!("cannot read {ROOT}"))?;
    let folders = entries.flatten().map(|entry| entry.path());
    // Symbolic links are other names of hierarchies that are mounted together.
    Ok(folders
        .filter(|path| !path.is_symlink() && path.join("cgroup.procs").exists())
        .collect())
}

/// Creates a cgroup in each hierarchy; an existing one stays as it is.
pub(super) fn create(name: &str) -> Result<()> {
    for hierarchy in hierarchies()? {
        let own = hierarchy.join(name);
        fs::create_dir_all(&own).with_context(|| format!("cannot make {}", own.display()))?;
        for file in ["cpuset.cpus", "cpuset.mems"] {
            if hierarchy.join(file).exists() {
                // A new cpuset is empty, and cannot have processes until it has values here.
                fs::write(own.join(file), fs::read(hierarchy.join(file))?)?;
            }
        }
    }
    Ok(())
}

/// Removes a cgroup and its descendants, once the processes in it have ended; false when it did not
/// exist.
pub(crate) fn remove(name: &str) -> bool {
    let found = hierarchies().unwrap_or_default();
    let found = found.into_iter().map(|hierarchy| hierarchy.join(name));
    let found: Vec<PathBuf> = found.filter(|own| own.is_dir()).collect();
    let begun = Instant::now();
    for own in &found {
        while !remove_tree(own) && begun.elapsed() < END {
            std::thread::sleep(PAUSE);
        }
    }
    !found.is_empty()
}

fn remove_tree(folder: &Path) -> bool {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path());
        }
    }
    // The files in a cgroup's folder disappear with the folder.
    match fs::remove_dir(folder) {
        Ok(()) => true,
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Process numbers of a container, whatever node it runs on.
pub(super) fn processes_of(container: &str) -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut found: Vec<u32> = numbers
        .filter(|pid: &u32| {
            let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"));
            groups.is_ok_and(|groups| groups.contains(container))
        })
        .collect();
    found.sort_unstable();
    found
}
