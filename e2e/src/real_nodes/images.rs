//! Images as OCI archives for `ctr images import`, which needs neither a registry nor a builder.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::json;
use slotmesh_xtask::image::{IMAGES, Image, header, write_archive};
use slotmesh_xtask::platform::Platform;

use super::needs;
use crate::host::programs::binary;
use crate::workloads::valkey;

/// Creates the images that the chart names by default, from the binaries of this build, and
/// [`crate::cluster::images::PAUSE`].
pub(super) fn create(folder: &Path) -> Result<Vec<PathBuf>> {
    fs::create_dir_all(folder)?;
    let platform = Platform::here()?;
    let sleep = needs::which("sleep").context("no program `sleep`")?;
    let env = needs::which("env").context("no program `env`")?;
    let mut pause = Image::of("pause", &[("sleep", sleep), ("env", env)], platform)?;
    // With SIGCHLD ignored, orphans leave no zombies, as with the pause image of Kubernetes.
    pause.entrypoint = ["/env", "--ignore-signal=CHLD", "/sleep", "infinity"]
        .map(Into::into)
        .into();
    let mut images = vec![("pause", pause)];
    for (name, programs) in IMAGES {
        let strip = |&program| {
            let stripped = folder.join(program);
            platform.strip(&binary(program)?, &stripped)?;
            Ok((program, stripped))
        };
        let programs: Vec<_> = programs.iter().map(strip).collect::<Result<_>>()?;
        images.push((name, Image::of(name, &programs, platform)?));
    }
    let mut archives = Vec::new();
    for (name, image) in images {
        let archive = folder.join(format!("{name}.tar"));
        image.write(&archive)?;
        archives.push(archive);
    }
    if let Some(files) = valkey::programs::fetched() {
        let archive = folder.join("valkey.tar");
        let (settings, layer) = (json!({"WorkingDir": "/data"}), valkey_layer(&files)?);
        write_archive(
            &archive,
            &format!("docker.io/{}", valkey::IMAGE),
            platform.architecture,
            &settings,
            &layer,
        )?;
        archives.push(archive);
    }
    Ok(archives)
}

/// The server and a shell, as the image that the sample names has them.
fn valkey_layer(fetched: &Path) -> Result<Vec<u8>> {
    let mut tar = tar::Builder::new(Vec::new());
    tar.follow_symlinks(false);
    tar.mode(tar::HeaderMode::Deterministic);
    tar.append_dir_all("usr", fetched.join("usr"))?;
    tar.append_dir("data", fetched)?;
    for (link, target) in [
        ("lib", "usr/lib"),
        ("lib64", "usr/lib64"),
        ("bin", "usr/bin"),
        ("usr/bin/valkey-server", "valkey-check-rdb"),
        ("usr/bin/sh", "busybox"),
        ("usr/bin/grep", "busybox"),
        ("usr/bin/awk", "busybox"),
        ("usr/bin/timeout", "busybox"),
        ("usr/bin/sleep", "busybox"),
    ] {
        tar.append_link(&mut header(tar::EntryType::Symlink, 0), link, target)?;
    }
    Ok(tar.into_inner()?)
}
