//! The API server stores the chart's objects exactly as the chart writes them. A GitOps tool
//! compares the two: a field that the API server drops or spells differently would be reported as a
//! difference for ever.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use slotmesh_e2e::cluster::chart::{OPERATOR_NAMESPACE, RELEASE};
use slotmesh_e2e::cluster::test_cluster::{NAMESPACE, TestCluster};

use crate::{chart, fixture};

pub async fn run(test_cluster: &mut TestCluster) -> Result<()> {
    let get = ["get", "manifest", RELEASE, "-n", OPERATOR_NAMESPACE];
    let manifest = test_cluster.plane.helm(&get).await?;
    let objects = chart::objects(&manifest)?;
    let mut differences = Vec::new();
    for object in &objects {
        let stored = stored(test_cluster, object).await?;
        let name = format!("{} {}", object["kind"], object["metadata"]["name"]);
        compare(object, &stored, &name, &mut differences);
    }
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    println!(
        "  {} objects are stored as the chart has them",
        objects.len()
    );
    two_managers_agree(test_cluster).await
}

/// An atomic object conflicts with its own manifest if the API server has added a default to it.
async fn two_managers_agree(test_cluster: &TestCluster) -> Result<()> {
    let kept = json!({"idleSeconds": 600});
    let cluster = json!({
        "apiVersion": "slotmesh.dev/v1alpha1", "kind": "GossipCluster",
        "metadata": {"name": "managed", "namespace": NAMESPACE},
        "spec": {
            "paused": true,
            "owners": {"selector": {"matchLabels": {"app": "managed"}}, "port": 80},
            "router": {"key": {"path": true}},
            "balancing": {"keepSlotsInUse": kept},
        },
    })
    .to_string();
    for manager in ["--field-manager=first", "--field-manager=second"] {
        let apply = ["apply", "--server-side", manager, "-o", "json", "-f", "-"];
        let stored = test_cluster.plane.kubectl_with_input(&apply, &cluster);
        let stored: Value = serde_json::from_str(&stored.await?)?;
        let stored = &stored["spec"]["balancing"]["keepSlotsInUse"];
        ensure!(*stored == kept, "written {kept}, stored {stored}");
    }
    fixture::delete_cluster(test_cluster, "managed").await
}

async fn stored(test_cluster: &TestCluster, object: &Value) -> Result<Value> {
    let text = object.to_string();
    let get = ["get", "-n", OPERATOR_NAMESPACE, "-o", "json", "-f", "-"];
    let stored = test_cluster.plane.kubectl_with_input(&get, &text).await?;
    let stored: Value = serde_json::from_str(&stored).context("kubectl prints no object")?;
    // For a file, kubectl always prints a list, even with one object.
    Ok(stored.pointer("/items/0").cloned().unwrap_or(stored))
}

/// Every written field must be stored unchanged; fields that the API server adds do not matter.
fn compare(written: &Value, stored: &Value, at: &str, differences: &mut Vec<String>) {
    match (written, stored) {
        (Value::Object(written), Value::Object(stored)) => {
            for (name, written) in written {
                let stored = stored.get(name).unwrap_or(&Value::Null);
                compare(written, stored, &format!("{at}.{name}"), differences);
            }
        }
        (Value::Array(written), Value::Array(stored)) if written.len() == stored.len() => {
            for (index, (written, stored)) in written.iter().zip(stored).enumerate() {
                compare(written, stored, &format!("{at}[{index}]"), differences);
            }
        }
        (Value::Number(written), Value::Number(stored)) if written.as_f64() == stored.as_f64() => {}
        (written, stored) if written != stored => {
            differences.push(format!("{at}: written {written}, stored {stored}"));
        }
        _ => {}
    }
}
