//! etcd is restored from a backup that is older than an agent's death, so the recorded map is older
//! than the one that the agents have. They show a new operator their newer signed map, and one that
//! has led all along remembers it. The operator makes no map from the old record, and says why.
//! Once the newer record is restored, everything goes on.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use slotmesh_e2e::cluster::chart::OPERATOR_USER;
use slotmesh_e2e::cluster::test_cluster::{NAMESPACE, TestCluster};
use slotmesh_e2e::observe::lookups::LookUps;
use slotmesh_e2e::observe::record::Record;

use crate::{Fixture, expect, fixture};

const NODES: u8 = 4;

/// What keeps the operators from writing the record while it is restored.
#[derive(Clone, Copy, Debug)]
enum Operators {
    Killed,
    /// The leader goes on afterwards with all that it knew.
    Frozen,
}

pub async fn run(test_cluster: &mut TestCluster) -> Result<()> {
    let fixture = Fixture::create(test_cluster, "restored", NODES).await?;
    let record = Record::read(test_cluster, fixture.name).await?;
    let cell = record.cells.first().context("no record")?.clone();
    let backup = read(test_cluster, &cell).await?;
    let (victim, survivors) = fixture.agents.split_first().context("no agents")?;
    fixture.nodes.keep_down(NAMESPACE, &victim.name)?;
    Record::without(test_cluster, fixture.name, &victim.uid).await?;
    let newest = read(test_cluster, &cell).await?;

    let look_ups = LookUps::start(survivors);
    let rounds = [
        (Operators::Killed, false),
        (Operators::Frozen, false),
        (Operators::Killed, true),
    ];
    for (operators, newer_is_lost) in rounds {
        // A map is recorded before it is sent. If its operator is killed in between, no agent has
        // a newer map than the backup, and there is nothing to report.
        let before = Record::in_force(test_cluster, fixture.name, survivors).await?;
        restore(test_cluster, &fixture, operators, &cell, &backup)
            .await
            .with_context(|| {
                let (old, new) = (record.epoch, before.epoch);
                format!("epoch {old} is restored in place of {new}; operators: {operators:?}")
            })?;
        let restored = Record::read(test_cluster, fixture.name).await?;
        ensure!(
            restored.epoch == record.epoch,
            "a map was made on the old record: epoch {}, restored was {}",
            restored.epoch,
            record.epoch
        );
        fixture::ensure_epoch(survivors, before.epoch).await?;
        println!("  no map is made on it, and no agent goes back");
        if newer_is_lost {
            delete(test_cluster, &cell).await?;
        } else {
            write(test_cluster, "replace", &newest).await?;
        }
        expect::condition(test_cluster, fixture.name, "Frozen", "AsExpected").await?;
        let after = Record::read(test_cluster, fixture.name).await?;
        // When the operator writes the record again, that is a new map: with the agents' epoch it
        // would conflict with theirs, so it must be one higher.
        let least = before.epoch + i64::from(newer_is_lost);
        ensure!(after.epoch >= least, "epoch {}, not {least}", after.epoch);
        let how = if newer_is_lost {
            "the record is deleted, and written again with a newer epoch"
        } else {
            "the newer record is put back"
        };
        println!("  {how}: all goes on");
    }
    fixture.nodes.return_pod(NAMESPACE, &victim.name)?;
    test_cluster.wait_ready(fixture.name, NODES.into()).await?;
    let tally = look_ups.stop().await?;
    println!("  {tally}");
    tally.ensure_served()?;
    fixture.delete(test_cluster).await
}

/// Restores the record while no operator runs.
async fn restore(
    test_cluster: &TestCluster,
    fixture: &Fixture,
    operators: Operators,
    cell: &str,
    backup: &Value,
) -> Result<()> {
    let pods = test_cluster.operator_pods().await?;
    match operators {
        Operators::Killed => test_cluster.keep_operators_down(&pods).await?,
        Operators::Frozen => {
            for pod in &pods {
                test_cluster.freeze_operator(pod).await?;
            }
        }
    }
    delete(test_cluster, cell).await?;
    write(test_cluster, "create", backup).await?;
    let begun = Instant::now();
    test_cluster.return_operators(&pods)?;
    let message = expect::frozen(test_cluster, fixture.name, "EpochRegression", cell).await?;
    println!(
        "  a record from before a death is restored: {:.2} s after the operators are back: \
         {message}",
        begun.elapsed().as_secs_f64()
    );
    Ok(())
}

async fn read(test_cluster: &TestCluster, cell: &str) -> Result<Value> {
    let get = ["get", "gcell", cell, "-n", NAMESPACE, "-o", "json"];
    let mut record: Value = serde_json::from_str(&test_cluster.plane.kubectl(&get).await?)?;
    let metadata = record["metadata"].as_object_mut().context("no metadata")?;
    for of_one_object in ["resourceVersion", "uid", "creationTimestamp", "generation"] {
        metadata.remove(of_one_object);
    }
    Ok(record)
}

/// The API refuses to lower an epoch, so the record has to be deleted and created again.
async fn delete(test_cluster: &TestCluster, cell: &str) -> Result<()> {
    let delete = [
        "delete",
        "gcell",
        cell,
        "-n",
        NAMESPACE,
        "--as",
        OPERATOR_USER,
    ];
    test_cluster.plane.kubectl(&delete).await?;
    Ok(())
}

async fn write(test_cluster: &TestCluster, how: &str, record: &Value) -> Result<()> {
    let write = [how, "-f", "-", "--as", OPERATOR_USER];
    let text = record.to_string();
    test_cluster.plane.kubectl_with_input(&write, &text).await?;
    Ok(())
}
