//! Images as OCI archives for `ctr images import`, which needs neither a registry nor a builder.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::needs;
use crate::image::IMAGES;
use crate::test_cluster::binary;
use crate::valkey;

/// This image keeps the namespaces of each pod open. Its program only sleeps, so the client pods
/// use it too.
pub(crate) const PAUSE: &str = "localhost/slotmesh-pause:1";
/// The user of the released images.
const USER: &str = "65532:65532";

/// Creates the images that the chart names by default, from the binaries of this build, and
/// [`PAUSE`].
pub(super) fn create(folder: &Path) -> Result<Vec<PathBuf>> {
    let version = env!("CARGO_PKG_VERSION");
    let sleep = needs::which("sleep").context("no program `sleep`")?;
    let mut archives = vec![archive(
        folder,
        "pause",
        PAUSE,
        &[("pause", sleep)],
        &["infinity"],
    )?];
    for (name, programs) in IMAGES {
        let programs = programs.iter().map(|&name| Ok((name, binary(name)?)));
        let programs: Vec<_> = programs.collect::<Result<_>>()?;
        let image = format!("docker.io/slotmesh/{name}:{version}");
        archives.push(archive(folder, name, &image, &programs, &[])?);
    }
    if let Some(files) = valkey::programs::fetched() {
        archives.push(valkey(folder, &files)?);
    }
    Ok(archives)
}

/// The server and a shell, as the image that the sample names has them.
fn valkey(folder: &Path, fetched: &Path) -> Result<PathBuf> {
    let files = folder.join("valkey");
    fs::create_dir_all(files.join("data"))?;
    run(Command::new("cp")
        .args(["--recursive", "--no-dereference"])
        .arg(fetched.join("usr"))
        .arg(&files))?;
    for (link, target) in [
        ("lib", "usr/lib"),
        ("lib64", "usr/lib64"),
        ("bin", "usr/bin"),
        ("usr/bin/valkey-server", "valkey-check-rdb"),
        ("usr/bin/sh", "busybox"),
        ("usr/bin/grep", "busybox"),
        ("usr/bin/sleep", "busybox"),
    ] {
        symlink(target, files.join(link))?;
    }
    let image = format!("docker.io/{}", valkey::IMAGE);
    let config = json!({"WorkingDir": "/data"});
    write(folder, "valkey", &image, &files, &config)
}

/// An image of programs and the libraries that they need. It runs the one called `name`.
fn archive(
    folder: &Path,
    name: &str,
    image: &str,
    programs: &[(&str, PathBuf)],
    arguments: &[&str],
) -> Result<PathBuf> {
    let files = folder.join(name);
    fs::create_dir_all(&files)?;
    for (name, program) in programs {
        run(Command::new("strip")
            .arg("-o")
            .arg(files.join(name))
            .arg(program))?;
        for library in libraries(program)? {
            let place = files.join(library.strip_prefix("/")?);
            fs::create_dir_all(place.parent().context("no folder")?)?;
            fs::copy(&library, place)?;
        }
    }
    let mut entrypoint = vec![format!("/{name}")];
    entrypoint.extend(arguments.iter().map(|&argument| argument.to_owned()));
    let config = json!({"Entrypoint": entrypoint, "User": USER, "WorkingDir": "/"});
    write(folder, name, image, &files, &config)
}

/// Writes the archive of an image with these files.
fn write(folder: &Path, name: &str, image: &str, files: &Path, config: &Value) -> Result<PathBuf> {
    let layout = folder.join(format!("{name}.oci"));
    let blobs = layout.join("blobs/sha256");
    fs::create_dir_all(&blobs)?;
    let layer = folder.join(format!("{name}.layer"));
    pack(files, &layer)?;
    let layer = fs::read(layer)?;
    let config = json!({
        "architecture": match std::env::consts::ARCH { "aarch64" => "arm64", _ => "amd64" },
        "os": "linux",
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [digest(&layer)]},
    });
    let config = add(&blobs, "config.v1+json", &serde_json::to_vec(&config)?)?;
    let layer = add(&blobs, "layer.v1.tar", &layer)?;
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config,
        "layers": [layer],
    });
    let mut manifest = add(&blobs, "manifest.v1+json", &serde_json::to_vec(&manifest)?)?;
    if let Some(manifest) = manifest.as_object_mut() {
        let names = json!({"io.containerd.image.name": image});
        manifest.insert("annotations".into(), names);
    }
    let index = json!({"schemaVersion": 2, "manifests": [manifest]});
    fs::write(layout.join("index.json"), index.to_string())?;
    fs::write(
        layout.join("oci-layout"),
        r#"{"imageLayoutVersion":"1.0.0"}"#,
    )?;
    let archive = folder.join(format!("{name}.tar"));
    pack(&layout, &archive)?;
    Ok(archive)
}

/// Adds a blob; returns its descriptor.
fn add(blobs: &Path, kind: &str, content: &[u8]) -> Result<Value> {
    let digest = digest(content);
    let name = digest.strip_prefix("sha256:").unwrap_or(&digest);
    fs::write(blobs.join(name), content)?;
    let kind = format!("application/vnd.oci.image.{kind}");
    Ok(json!({"mediaType": kind, "digest": digest, "size": content.len()}))
}

fn digest(content: &[u8]) -> String {
    let hash = Sha256::digest(content);
    let hex: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

fn pack(folder: &Path, archive: &Path) -> Result<()> {
    run(Command::new("tar")
        .args([
            "--create",
            "--owner=0",
            "--group=0",
            "--mode=a+rX",
            "--file",
        ])
        .arg(archive)
        .arg("--directory")
        .arg(folder)
        .arg("."))
    .map(drop)
}

/// The shared libraries of a program, and their loader.
fn libraries(program: &Path) -> Result<Vec<PathBuf>> {
    let said = run(Command::new("ldd").arg(program))?;
    // "libc.so.6 => /lib/.../libc.so.6 (0x...)", or only the path.
    let paths = said.split_whitespace().filter(|word| word.starts_with('/'));
    Ok(paths.map(PathBuf::from).collect())
}

fn run(command: &mut Command) -> Result<String> {
    let output = command
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        bail!("{command:?} failed: {}", said.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
