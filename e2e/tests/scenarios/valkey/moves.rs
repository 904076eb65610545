//! Servers that require TLS and a password, set up as docs/valkey.md says. They get replicas and
//! lose them again, their keys move when a pod ends, a dead server is replaced while a move is
//! under way, and a move that is too large costs its target no key.

use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use slotmesh_e2e::cluster::test_cluster::{NAMESPACE, TestCluster};
use slotmesh_e2e::observe::record::Record;
use slotmesh_e2e::wait;
use slotmesh_e2e::workloads::rooms::Pod;
use slotmesh_e2e::workloads::valkey::{self, MANIFEST, NAME, programs};
use slotmesh_map::slot::SlotSet;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::{NODES, create, delete, protected, set_capacity, spec};
use crate::{DEADLINE, expect};

const KEYS: u64 = 900;
const KEY_BYTES: u64 = 30_000;

pub async fn run(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("protected", NODES).await?;
    let sample = std::fs::read_to_string(MANIFEST)?.replace("replicas: 6", "replicas: 4");
    let enabled = "- --cluster-enabled yes";
    let at_once = format!("{enabled}\n            - --repl-diskless-sync-delay 0");
    let sample = sample.replace(enabled, &at_once);
    let sample = protected::as_documented(test_cluster, &sample).await?;
    create(test_cluster, &sample, NODES).await?;
    spec(test_cluster, &json!({"balancing": {"cooldownSeconds": 10}})).await?;
    let servers = Servers(test_cluster);
    let pods = servers.following(4).await?;
    servers.fill(&pods).await?;

    servers.replicate_and_go_back().await?;

    // The move takes a second or more, so a pod that did not wait for it would lose keys.
    servers
        .ask(&pods[3], "CONFIG SET rdb-key-save-delay 5000")
        .await?;
    let scale = [
        "scale",
        "statefulset",
        NAME,
        "--replicas=3",
        "-n",
        NAMESPACE,
    ];
    test_cluster.plane.kubectl(&scale).await?;
    let pods = servers.following(3).await?;
    let kept = servers.keys(&pods).await?;
    println!("  a pod ended: {kept} of {KEYS} keys are left");
    ensure!(kept == KEYS, "keys were lost");

    let (source, target, third) = (&pods[0], &pods[1], &pods[2]);
    servers.start_slow_move(source, target).await?;
    let begun = Instant::now();
    nodes.keep_down(NAMESPACE, &third.name)?;
    wait::until(
        "both to know who has the dead server's slots",
        DEADLINE,
        async || {
            let left = servers
                .slots(source, third)
                .await?
                .union(&servers.slots(target, third).await?);
            Ok(left.is_empty().then_some(()))
        },
    )
    .await?;
    ensure!(
        servers.is_importing(target).await?,
        "the takeover waited for the move"
    );
    println!(
        "  a server was killed during a move: replaced after {:.2} s",
        begun.elapsed().as_secs_f64()
    );
    servers
        .ask(
            source,
            "CONFIG SET rdb-key-save-delay 0\nCLUSTER CANCELSLOTMIGRATIONS",
        )
        .await?;
    servers.fill(&servers.following(2).await?).await?;

    servers.move_too_much(source, target).await?;
    servers
        .ask(
            target,
            "CONFIG SET tls-auth-clients yes\nCLIENT KILL USER slotmesh",
        )
        .await?;
    servers.degraded("demands a client certificate").await?;

    delete(test_cluster).await?;
    protected::forget(test_cluster).await?;
    nodes.remove().await;
    Ok(())
}

struct Servers<'a>(&'a TestCluster);

impl Servers<'_> {
    /// The answers of `valkey-cli` to commands, one on each line.
    async fn ask(&self, pod: &Pod, commands: &str) -> Result<String> {
        let mut cli = Command::new(programs::valkey().await?.join("valkey-cli"));
        cli.args(["-h", &pod.address.ip().to_string(), "--tls", "--cacert"]);
        cli.arg(self.0.plane.certificates().ca())
            .env("REDISCLI_AUTH", "CLIENT_PASSWORD");
        cli.stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = cli.kill_on_drop(true).spawn()?;
        let mut input = child.stdin.take().context("no stdin")?;
        input.write_all(format!("{commands}\n").as_bytes()).await?;
        drop(input);
        let output = tokio::time::timeout(DEADLINE, child.wait_with_output()).await??;
        let error_text = String::from_utf8_lossy(&output.stderr);
        ensure!(error_text.is_empty(), "{}: {error_text}", pod.name);
        Ok(String::from_utf8(output.stdout)?)
    }

    async fn info(&self, pod: &Pod, name: &str) -> Result<u64> {
        let info = self.ask(pod, "INFO").await?;
        let value = info
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        Ok(value
            .with_context(|| format!("no {name} in {info}"))?
            .parse()?)
    }

    /// The slots of the server `about`, according to the server `asked`.
    async fn slots(&self, asked: &Pod, about: &Pod) -> Result<SlotSet> {
        let nodes = self.ask(asked, "CLUSTER NODES").await?;
        let line = nodes
            .lines()
            .find(|line| line.contains(&format!(" {}@", about.address)));
        let runs: Vec<&str> = line
            .with_context(|| format!("no {} in {nodes}", about.name))?
            .split(' ')
            .skip(8)
            .collect();
        Ok(runs.join(",").parse()?)
    }

    /// Waits until so many servers own the recorded slots; returns them by name.
    async fn following(&self, count: usize) -> Result<Vec<Pod>> {
        wait::until("the servers to follow the slots", DEADLINE, async || {
            let record = Record::whole(self.0, NAME).await?;
            let mut pods = valkey::pods(self.0).await?;
            pods.retain(|pod| record.owned_by(&pod.uid) > 0);
            pods.sort_by(|a, b| a.name.cmp(&b.name));
            ensure!(pods.len() == count, "{} own slots", pods.len());
            for pod in &pods {
                let has = usize::from(self.slots(pod, pod).await?.len());
                ensure!(
                    has == record.owned_by(&pod.uid),
                    "{} has {has} slots",
                    pod.name
                );
            }
            Ok(Some(pods))
        })
        .await
    }

    /// Offers each key to each server, which takes those of its slots.
    async fn fill(&self, pods: &[Pod]) -> Result<()> {
        let commands: Vec<_> = (0..KEYS)
            .map(|key| format!("SETRANGE key-{key} {KEY_BYTES} x"))
            .collect();
        wait::until("all keys to be written", DEADLINE, async || {
            for pod in pods {
                self.ask(pod, &commands.join("\n")).await?;
            }
            Ok((self.keys(pods).await? == KEYS).then_some(()))
        })
        .await
    }

    async fn keys(&self, pods: &[Pod]) -> Result<u64> {
        let mut keys = 0;
        for pod in pods {
            keys += self.ask(pod, "DBSIZE").await?.trim().parse::<u64>()?;
        }
        Ok(keys)
    }

    async fn is_importing(&self, pod: &Pod) -> Result<bool> {
        Ok(self
            .ask(pod, "CLUSTER GETSLOTMIGRATIONS")
            .await?
            .contains("receiving-snapshot"))
    }

    /// Needs each permission that replicas do: to attach, to switch over, and to detach.
    async fn replicate_and_go_back(&self) -> Result<()> {
        spec(self.0, &json!({"owners": {"primaries": 2}})).await?;
        wait::until("two ready replicas", DEADLINE, async || {
            let status = self.0.cluster(NAME).await?.status.context("no status")?;
            Ok(status
                .replication
                .filter(|replication| replication.ready_replicas == 2))
        })
        .await?;
        let drained = self.following(2).await?.remove(0);
        set_capacity(self.0, &[&drained], 0).await?;
        wait::until("a switchover", DEADLINE, async || {
            let role = self.ask(&drained, "ROLE").await?;
            Ok(role.starts_with("slave").then_some(()))
        })
        .await?;
        set_capacity(self.0, &[&drained], 100).await?;
        spec(self.0, &json!({"owners": {"primaries": null}})).await?;
        let kept = self.keys(&self.following(4).await?).await?;
        println!("  replicas, a switchover, and a cache again: {kept} of {KEYS} keys are left");
        ensure!(kept == KEYS, "keys were lost");
        Ok(())
    }

    /// Starts a move that takes a second for each key.
    async fn start_slow_move(&self, source: &Pod, target: &Pod) -> Result<()> {
        self.ask(source, "CONFIG SET rdb-key-save-delay 1000000")
            .await?;
        set_capacity(self.0, &[target], 200).await?;
        wait::until("the move to begin", DEADLINE, async || {
            let exports = self.ask(source, "CLUSTER GETSLOTMIGRATIONS").await?;
            Ok(
                (exports.contains("snapshotting") && self.is_importing(target).await?)
                    .then_some(()),
            )
        })
        .await
    }

    /// Drains a server into one that has room for a quarter of its keys.
    async fn move_too_much(&self, source: &Pod, target: &Pod) -> Result<()> {
        let before = self.keys(std::slice::from_ref(target)).await?;
        let room = (KEYS - before) * KEY_BYTES / 4;
        let limit = (self.info(target, "used_memory").await? + room) * 10 / 9;
        self.ask(target, &format!("CONFIG SET maxmemory {limit}"))
            .await?;
        set_capacity(self.0, &[source], 0).await?;
        self.degraded("no room").await?;
        let after = self.keys(&self.following(1).await?).await?;
        let evicted = self.info(target, "evicted_keys").await?;
        println!("  the target had {before} keys, has {after}, and evicted {evicted}");
        ensure!(
            evicted == 0 && after > before,
            "what fits has to move, and no more"
        );
        Ok(())
    }

    async fn degraded(&self, cause: &str) -> Result<()> {
        let message = wait::until("the condition to name the cause", DEADLINE, async || {
            let message =
                expect::condition(self.0, NAME, "Degraded", "ServersNotFollowing").await?;
            ensure!(message.contains(cause), "{message}");
            Ok(Some(message))
        });
        println!("  {}", message.await?);
        Ok(())
    }
}
