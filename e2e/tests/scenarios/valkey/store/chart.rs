//! The chart `slotmesh-valkey`, by the commands of docs/replicas.md and of its README.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use slotmesh_e2e::cluster::test_cluster::{NAMESPACE, TestCluster};
use slotmesh_e2e::wait;
use slotmesh_e2e::workloads::rooms::Pod;
use slotmesh_e2e::workloads::valkey;
use slotmesh_e2e::workloads::valkey::store::{self, MANIFEST, NAME};
use slotmesh_xtask::helm::STORE_CHART;

use super::protection::{count_keys, valkey_cli};
use super::{KEYS, NODES, Store, ask};
use crate::DEADLINE;
use crate::valkey::protected;

const SAMPLE_OF_0_7: &str = include_str!("../../../../released/valkey-replicas-56fe69c9.yaml");
const SAMPLE: &str = include_str!("../../../../../deploy/samples/valkey-replicas.yaml");
const CHART_OF_0_7: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/released/slotmesh-valkey-56fe69c9.tgz"
);
const SMALL: [&str; 3] = ["pods=4", "primaries=2", "terminationGracePeriodSeconds=15"];
/// It has what a shell or `valkey.conf` would take for its own.
const PASSWORD: &str = r#"a "$(secret)' #1"#;

impl Store<'_> {
    async fn helm(&self, verb: &str, flags: &[&str], values: &[&str]) -> Result<()> {
        let values = [&SMALL[..], values].concat().join(",");
        let words = [verb, NAME, STORE_CHART, "-n", NAMESPACE, "--set", &values];
        self.0.plane.helm(&[&words, flags].concat()).await?;
        self.rolled_out().await
    }

    async fn set_secret(&self, name: &str, key: &str, value: &str) -> Result<()> {
        let secret = serde_json::json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name},
            "stringData": {key: value},
        });
        let (apply, secret) = (["apply", "-n", NAMESPACE, "-f", "-"], secret.to_string());
        self.0
            .plane
            .kubectl_with_input(&apply, &secret)
            .await
            .map(drop)
    }

    async fn on_each_server(&self, words: &[&str]) -> Result<()> {
        for pod in store::pods(self.0).await? {
            let answer = valkey_cli(&pod, words, "").await?;
            ensure!(answer.trim() == "OK", "{}: {answer}", pod.name);
        }
        Ok(())
    }

    async fn uninstall(self, secrets: &[&str]) -> Result<()> {
        let uninstall = ["uninstall", NAME, "-n", NAMESPACE, "--cascade=background"];
        self.0.plane.helm(&uninstall).await?;
        for secret in secrets {
            self.kubectl(&["delete", "secret", secret]).await?;
        }
        self.delete().await
    }
}

/// A store of 0.7.0 takes today's manifests, then the sample with its password, then the chart,
/// then another password.
pub async fn from_the_sample(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("to-chart", NODES).await?;
    let store = Store(test_cluster);
    let write_smaller = |sample: &str| {
        let sample = sample
            .replace("replicas: 6", "replicas: 4")
            .replace("primaries: 3", "primaries: 2");
        anyhow::Ok(std::fs::write(store.manifest()?, sample)?)
    };
    write_smaller(SAMPLE_OF_0_7)?;
    store.forget_events().await?;
    store.apply().await?;
    store.fill(4, 2).await?;
    write_smaller(&std::fs::read_to_string(MANIFEST)?)?;
    let what = "the manifests were applied over those of 0.7.0";
    store.under_writes(what, store.roll_out()).await?;

    store
        .set_secret("store-password", "password", "first\n")
        .await?;
    let agent = ["acl", "setuser", "slotmesh", "on", "nopass", "+@all"];
    store.on_each_server(&agent).await?;
    let values = ["password.secretName=store-password"];
    write_smaller(SAMPLE)?;
    store.roll_out().await?;
    ensure!(count_keys(&store, &["-a", "first"]).await? == KEYS);
    let flags = ["--take-ownership", "--server-side=false"];
    store.helm("install", &flags, &values).await?;
    ensure!(count_keys(&store, &["-a", "first"]).await? == KEYS);
    ensure!(count_keys(&store, &["-a", "first\n"]).await? == KEYS);
    ensure!(count_keys(&store, &[]).await? == 0, "it needs no password");

    for user in ["default", "slotmesh", &format!("{NAME}.{NAMESPACE}")] {
        let add = ["-a", "first", "acl", "setuser", user, ">second"];
        store.on_each_server(&add).await?;
    }
    store
        .set_secret("store-password", "password", "second")
        .await?;
    store
        .kubectl(&["rollout", "restart", "statefulset/store"])
        .await?;
    store.rolled_out().await?;
    ensure!(count_keys(&store, &["-a", "second"]).await? == KEYS);
    ensure!(count_keys(&store, &["-a", "first"]).await? == 0);
    println!("  it got a password, and another one: all keys are left");
    store.ensure_no_loss_is_reported().await?;
    store.uninstall(&["store-password"]).await?;
    nodes.remove().await;
    Ok(())
}

/// A store of 0.7.0 keeps its names, volumes and keys.
pub async fn upgrade(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("upgraded", NODES).await?;
    let (parent, plane) = (test_cluster.folder("parent")?, &test_cluster.plane);
    std::fs::create_dir_all(parent.join("charts"))?;
    std::fs::write(
        parent.join("Chart.yaml"),
        "{apiVersion: v2, name: shop, version: 1.0.0}",
    )?;
    let dependency = parent.join("charts/slotmesh-valkey.tgz");
    std::fs::copy(CHART_OF_0_7, &dependency)?;
    let parent = parent.to_str().context("no path")?;
    for (old, new, prefix) in [
        (CHART_OF_0_7, STORE_CHART, ""),
        (parent, parent, "slotmesh-valkey."),
    ] {
        let store = Store(test_cluster);
        let set = |value| format!("--set={prefix}{value}");
        let [open, pods, primaries] = ["password.none=true", "pods=2", "primaries=1"].map(set);
        plane
            .helm(&[
                "install", NAME, old, "-n", NAMESPACE, &open, &pods, &primaries,
            ])
            .await?;
        store.fill(2, 1).await?;
        let identities = [
            "get",
            "gossip/store",
            "statefulset/store",
            "service/store",
            "pvc/data-store-0",
            "-n",
            NAMESPACE,
            "-o=jsonpath={.items[*].metadata.uid}",
        ];
        let before = plane.kubectl(&identities).await?;
        if new == parent {
            std::fs::remove_file(&dependency)?;
            plane
                .helm(&["package", STORE_CHART, "-d", &format!("{parent}/charts")])
                .await?;
        }
        let upgrade = ["upgrade", NAME, new, "-n", NAMESPACE, "--reuse-values"];
        let rename = async || {
            let outcome = plane
                .helm(&[&upgrade[..], &[&set("fullnameOverride=other")]].concat())
                .await;
            ensure!(
                format!("{outcome:?}").contains("empty volumes"),
                "{outcome:?}"
            );
            Ok(())
        };
        rename().await?;
        let refused = format!("{:?}", plane.helm(&upgrade).await);
        ensure!(refused.contains("would cut off clients"), "{refused}");
        let rollout = async {
            let clients = set("networkPolicy.clientNamespaces={shop}");
            plane.helm(&[&upgrade[..], &[&clients]].concat()).await?;
            store.rolled_out().await
        };
        store
            .under_writes("the chart was upgraded", rollout)
            .await?;
        rename().await?;
        ensure!(
            plane.kubectl(&identities).await? == before,
            "objects were replaced"
        );
        store.uninstall(&[]).await?;
    }
    nodes.remove().await;
    Ok(())
}

/// Each upgrade begins as soon as all servers are Ready, which `make test-versions` tries on the
/// oldest and the newest Kubernetes.
pub async fn hostnames(test_cluster: &mut TestCluster) -> Result<()> {
    const ANNOUNCE: &str = "hostnames.announce=true";
    const PREFER: &str = "hostnames.announce=true,hostnames.prefer=true";
    let nodes = test_cluster.add_nodes("hostnames", NODES).await?;
    let from_0_7 = format!("{PREFER},networkPolicy.clientNamespaces={{shop}}");
    for (first, installed, upgrades) in [
        (
            STORE_CHART,
            "hostnames.announce=false",
            &[ANNOUNCE, PREFER][..],
        ),
        (CHART_OF_0_7, PREFER, &[&from_0_7]),
    ] {
        let store = Store(test_cluster);
        let release = async |chart, values: &str| {
            let values = format!("--set=password.none=true,pods=3,primaries=1,{values}");
            let words = [
                "upgrade",
                "--install",
                NAME,
                chart,
                "-n",
                NAMESPACE,
                &values,
            ];
            store.0.plane.helm(&words).await
        };
        release(first, installed).await?;
        let primary = store.paired(3, 1).await?.remove(0).primary;
        ask::<()>(&primary, &["SET", "key", "kept"]).await?;
        let upgrade = async {
            for values in upgrades {
                release(STORE_CHART, values).await?;
                store
                    .kubectl(&["rollout", "status", "statefulset/store"])
                    .await?;
            }
            anyhow::Ok(())
        };
        tokio::select! {
            done = upgrade => done?,
            failed = stops_one_at_a_time(&store, 3) => failed?,
        }

        let shard = store.paired(3, 1).await?.remove(0);
        ensure!(ask::<String>(&shard.primary, &["GET", "key"]).await? == "kept");
        for replica in &shard.replicas {
            ensure!(
                uptime(replica).await? >= 30,
                "{} did not wait",
                replica.name
            );
        }
        let replica = &shard.replicas[0];
        nodes.kill(NAMESPACE, &replica.name)?;
        wait::until("the replica to restart", DEADLINE, async || {
            Ok((uptime(replica).await? < 30).then_some(()))
        })
        .await?;
        store.paired(3, 1).await?;
        ensure!(uptime(replica).await? < 30, "a restarted container waits");
        println!("  {upgrades:?}: one server at a time");
        store.uninstall(&[]).await?;
    }
    nodes.remove().await;
    Ok(())
}

async fn uptime(server: &Pod) -> Result<u64> {
    let info = store::Info::of(server.address, "server").await?;
    Ok(info
        .get("uptime_in_seconds")
        .context("no uptime")?
        .parse()?)
}

/// Returns only if two of so many pods are missing, terminating or not Ready.
async fn stops_one_at_a_time(store: &Store<'_>, count: usize) -> Result<()> {
    loop {
        let pods = store::pods(store.0).await?;
        let ready = pods.iter().filter(|pod| pod.ready).count();
        ensure!(
            ready + 1 >= count,
            "only {ready} servers are Ready: {pods:?}"
        );
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

/// The primaries end up too full to take each other's keys without evicting.
pub async fn without_replicas(test_cluster: &mut TestCluster) -> Result<()> {
    const LARGE_KEYS: usize = 4800;
    let nodes = test_cluster.add_nodes("disks-only", NODES).await?;
    let store = Store(test_cluster);
    let values = "password.none=true,primaries=3,maxmemory=28Mi,settings.maxmemory-policy=allkeys-lru,settings.repl-backlog-size=1mb";
    let scale = async |pods| {
        store
            .helm(
                "upgrade",
                &["--install"],
                &[values, &format!("pods={pods}")],
            )
            .await?;
        store.paired(pods, 3).await?;
        store.in_order().await
    };
    store.forget_events().await?;
    scale(6).await?;
    store.fill(6, 3).await?;
    store.under_writes("from 6 pods to 3", scale(3)).await?;

    let mut client = valkey::client_of(&store::pods(store.0).await?).await?;
    for key in 0..LARGE_KEYS {
        let mut fill = redis::cmd("SET");
        fill.arg((format!("large-{key}"), "x".repeat(10_000)))
            .exec_async(&mut client)
            .await?;
    }
    store
        .kubectl(&["rollout", "restart", "statefulset/store"])
        .await?;
    store.rolled_out().await?;
    store.paired(3, 3).await?;
    let mut kept = 0;
    for pod in store::pods(store.0).await? {
        kept += ask::<Vec<String>>(&pod, &["KEYS", "large-*"]).await?.len();
    }
    println!("  a rollout: {kept} of {LARGE_KEYS} large keys are left");
    ensure!(kept == LARGE_KEYS, "keys were evicted");

    store.under_writes("from 3 pods to 6", scale(6)).await?;
    store.ensure_no_loss_is_reported().await?;
    store.uninstall(&[]).await?;
    nodes.remove().await;
    Ok(())
}

/// A new store with a password, TLS and an ACL file, all as Windows saves them.
pub async fn protected(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("chart", NODES).await?;
    protected::make_secret(test_cluster).await?;
    let store = Store(test_cluster);
    let users = |password: &str| {
        format!("\u{feff}# Ours.\r\nuser default off\r\nuser shop on >{password} ~* +@all\r\n")
    };
    let saved = format!("\u{feff}{PASSWORD}\r\n\r\n");
    store
        .set_secret("store-password", "password", &saved)
        .await?;
    store
        .set_secret("store-users", "users.acl", &users("one"))
        .await?;
    let values = [
        "password.secretName=store-password",
        "tls.secretName=cache-protected",
        "acl.secretName=store-users",
        "settings.maxclients=1000",
    ];
    store.helm("install", &[], &values).await?;

    let ca = test_cluster.plane.certificates().ca();
    let ca = Path::to_str(&ca).context("no path")?;
    let login = |user, password| ["--tls", "--cacert", ca, "--user", user, "-a", password];
    let pods = store::pods(store.0).await?;
    let sets = String::from_iter((0..KEYS).map(|key| format!("SET key-{key} 1\n")));
    valkey_cli(&pods[0], &login("shop", "one"), &sets).await?;
    let refused = valkey_cli(&pods[0], &login("slotmesh", PASSWORD), "GET key-0\n").await?;
    ensure!(
        refused.contains("NOPERM"),
        "the agents' user got: {refused}"
    );
    ensure!(count_keys(&store, &login("default", PASSWORD)).await? == 0);

    store
        .kubectl(&["rollout", "restart", "statefulset/store"])
        .await?;
    store.rolled_out().await?;
    ensure!(count_keys(&store, &login("shop", "one")).await? == KEYS);

    store
        .set_secret("store-users", "users.acl", &users("two"))
        .await?;
    let user = format!("{NAME}.{NAMESPACE}");
    let load = [&login(&user, PASSWORD)[..], &["acl", "load"]].concat();
    wait::slowly_until("the new ACL file", DEADLINE, async || {
        store.on_each_server(&load).await?;
        Ok((count_keys(&store, &login("shop", "two")).await? == KEYS).then_some(()))
    })
    .await?;
    store.in_order().await?;
    println!("  a rollout and a new ACL file: all keys are left");
    store.uninstall(&["store-password", "store-users"]).await?;
    protected::forget(test_cluster).await?;
    nodes.remove().await;
    Ok(())
}
