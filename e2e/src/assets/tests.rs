//! Which versions fit, and how the remaining time is estimated.
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::build::{Estimate, key};
use super::{ASSETS, Asset, Sources, Version, fits, names_version};

#[test]
fn only_the_same_minor_version_fits() {
    for (printed, version, fits) in [
        ("Kubernetes v1.35.4\n", "Kubernetes v1.35", true),
        ("Kubernetes v1.350.0\n", "Kubernetes v1.35", false),
        ("Kubernetes v1.36.0\n", "Kubernetes v1.35", false),
        (
            "Client Version: v1.32.4-dispatcher\nKustomize Version: v5.5.0\n",
            "Client Version: v1.35",
            false,
        ),
        (
            "Client Version: v1.35.0\nKustomize Version: v5.7.1\n",
            "Client Version: v1.35",
            true,
        ),
        ("v4.1\n", "v4.1", true),
        ("v4.1.0+g4b1c2d3\n", "v4.1", true),
        ("v4.10.0\n", "v4.1", false),
        ("v3.14.1\n", "v4.1", false),
        (
            "etcd Version: 3.6.6\nGit SHA: 1\n",
            "etcd Version: 3.6",
            true,
        ),
        ("etcd Version: 3.5.6\n", "etcd Version: 3.6", false),
        ("", "v4.1", false),
    ] {
        assert_eq!(
            names_version(printed, version),
            fits,
            "{printed:?} for {version}"
        );
    }
}

/// Creates a program that only prints a version.
fn put(folder: &Path, name: &str, script: &str) -> PathBuf {
    let path = folder.join(name);
    // Another process writes the file. If this one did, a child of a parallel test could inherit
    // the open file, and the program could not be started ("text file busy").
    let write = "mkdir -p \"$3\" && printf '%s' \"$1\" > \"$2\" && chmod +x \"$2\"";
    let mut command = Command::new("sh");
    command.args(["-c", write, "sh", script]);
    assert!(command.arg(&path).arg(folder).status().unwrap().success());
    path
}

fn asset(name: &str) -> &'static Asset {
    ASSETS.iter().find(|asset| asset.name == name).unwrap()
}

const HELM: &str = "#!/bin/sh\n[ \"$1\" = version ] && echo v4.1.2\n";
const NEWER_HELM: &str = "#!/bin/sh\necho v4.2.0\n";

#[tokio::test]
async fn a_binary_is_asked_and_one_that_fails_does_not_fit() {
    let folder = tempfile::tempdir().unwrap();
    let path = put(folder.path(), "helm", HELM);
    assert_eq!(fits(asset("helm"), "35", &path).await, Ok(()));
    for (name, script, why) in [
        ("helm", NEWER_HELM, "says v4.2.0, v4.1 is needed"),
        (
            "helm",
            "#!/bin/sh\n",
            "says nothing of its version, v4.1 is needed",
        ),
        (
            "etcd",
            "#!/bin/sh\necho 'etcd Version: 3.5.6'; echo 'Git SHA: 1'\n",
            "says 3.5.6, 3.6 is needed",
        ),
    ] {
        let path = put(folder.path(), name, script);
        assert_eq!(fits(asset(name), "35", &path).await, Err(why.to_owned()));
    }
    let path = put(folder.path(), "helm", "not a program");
    let why = fits(asset("helm"), "35", &path).await.unwrap_err();
    assert!(why.starts_with("cannot be run"), "{why}");
}

#[tokio::test]
async fn the_users_folder_comes_first_then_earlier_builds_then_the_path() {
    let folder = tempfile::tempdir().unwrap();
    let [chosen, cache, path] = ["chosen", "cache", "path"].map(|name| folder.path().join(name));
    let sources = Sources {
        version: Version::of_go_mod().unwrap(),
        chosen: Some(chosen.clone()),
        cache: cache.clone(),
        path: vec![path.clone()],
    };
    let find = async || {
        let mut printed = Vec::new();
        let mut say = |line: &str| printed.push(line.to_owned());
        (sources.find(asset("helm"), &mut say).await, printed)
    };
    assert_eq!(find().await, (None, vec![]));
    let on_path = put(&path, "helm", HELM);
    assert_eq!(find().await, (Some(on_path.clone()), vec![]));
    let built = put(&cache, "helm", "whole by its name, and not asked");
    assert_eq!(find().await, (Some(built.clone()), vec![]));
    let own = put(&chosen, "helm", HELM);
    assert_eq!(find().await, (Some(own), vec![]));
    put(&chosen, "helm", NEWER_HELM);
    let line = "KUBEBUILDER_ASSETS/helm says v4.2.0, v4.1 is needed: not used";
    assert_eq!(find().await, (Some(built), vec![line.to_owned()]));
    put(&path, "helm", NEWER_HELM);
    std::fs::remove_dir_all(&cache).unwrap();
    assert_eq!(find().await, (None, vec![line.to_owned()]));
}

#[tokio::test]
async fn another_version_has_its_own_cache_and_takes_no_server_of_the_default_one() {
    let folder = tempfile::tempdir().unwrap();
    let default = Version::of_go_mod().unwrap();
    let script = format!("#!/bin/sh\necho Kubernetes {}\n", default.full);
    let (server, path) = (
        asset("kube-apiserver"),
        put(folder.path(), "server", &script),
    );
    assert_eq!(fits(server, default.minor(), &path).await, Ok(()));
    // The oldest one that the chart allows must be one that can be tested.
    let chart = include_str!("../../../charts/slotmesh/Chart.yaml");
    let oldest = Version::named(
        chart
            .split_once("kubeVersion: \">=")
            .unwrap()
            .1
            .get(..4)
            .unwrap(),
    )
    .unwrap();
    assert!(fits(server, oldest.minor(), &path).await.is_err());
    assert_ne!(key(&oldest).unwrap(), key(&default).unwrap());
    assert!(
        Version::named("1.3")
            .unwrap_err()
            .to_string()
            .contains("is not pinned")
    );
}

#[test]
fn the_time_left_follows_the_speed_of_the_machine() {
    let seconds = |time: Duration| time.as_secs_f64().round();
    let estimate = Estimate::with(3000, 2);
    let all = estimate.left(0, Duration::ZERO);
    assert_eq!(
        seconds(Estimate::with(3000, 4).left(0, Duration::ZERO) * 2),
        seconds(all)
    );
    // As fast as assumed: the estimate only goes down by the elapsed time.
    assert_eq!(seconds(estimate.left(1000, all / 3)), seconds(all * 2 / 3));
    // Half as fast as assumed: the estimate gets better with each package, and grows while none is
    // finished.
    let halfway = estimate.left(1500, all).as_secs_f64() / all.as_secs_f64();
    assert!(halfway > 0.9 && halfway < 1.0, "{halfway}");
    assert!(estimate.left(0, all) > all);
    assert_eq!(estimate.left(3000, all), Duration::ZERO);
}
