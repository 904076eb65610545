//! Cleans a test cluster, so that no scenario depends on those before it.

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::Event;
use kube::Api;
use slotmesh_e2e::cluster::chart::{OPERATOR_NAMESPACE, OPERATOR_USER, RELEASE};
use slotmesh_e2e::cluster::test_cluster::{NAMESPACE, TestCluster};
use slotmesh_e2e::wait;

use crate::DEADLINE;

/// Events outlive their cluster, and several scenarios give theirs the same name.
pub async fn forget_events(test_cluster: &TestCluster) -> Result<()> {
    let events: Api<Event> = Api::namespaced(test_cluster.plane.client(), NAMESPACE);
    events
        .delete_collection(&Default::default(), &Default::default())
        .await?;
    Ok(())
}

/// Removes what a failed scenario has left.
pub async fn clean(test_cluster: &TestCluster) -> Result<()> {
    for pod in test_cluster.operator_pods().await? {
        // A pod that is being deleted may have left its node already.
        let _ = test_cluster
            .operators
            .change(OPERATOR_NAMESPACE, &pod, |verbs| {
                verbs.kept_down = false;
                verbs.frozen = false;
            });
    }
    let release = ["status", RELEASE, "-n", OPERATOR_NAMESPACE, "-o", "json"];
    let status = test_cluster.plane.helm(&release).await.unwrap_or_default();
    if !status.contains(r#""status":"deployed""#) {
        // The release may be half installed, or not at all.
        let _ = test_cluster.uninstall().await;
        test_cluster.install().await?;
    }
    let clusters = [
        "delete",
        "gossip,deployments,statefulsets",
        "--all",
        "-n",
        NAMESPACE,
    ];
    test_cluster.plane.kubectl(&clusters).await?;
    let mut records = vec!["delete", "gcell", "--all", "-n", NAMESPACE];
    records.extend(["--as", OPERATOR_USER]);
    test_cluster.plane.kubectl(&records).await?;
    wait::until(
        "the pods of a failed scenario to go",
        DEADLINE,
        async || {
            // Their nodes ended with the scenario, so nothing else would ever report these pods as
            // gone.
            let mut force = vec!["delete", "pods", "--all", "-n", NAMESPACE];
            force.extend(["--force", "--grace-period=0", "--wait=false"]);
            test_cluster.plane.kubectl(&force).await?;
            let names = ["get", "pods,daemonsets", "-n", NAMESPACE, "-o", "name"];
            let left = test_cluster.plane.kubectl(&names).await?;
            ensure!(left.is_empty(), "still there: {}", left.replace('\n', " "));
            Ok(Some(()))
        },
    )
    .await?;
    // The next StatefulSet of the same name would get these volumes.
    let claims = ["delete", "pvc", "--all", "-n", NAMESPACE];
    test_cluster.plane.kubectl(&claims).await?;
    let of_stories = ["delete", "nodes", "-l", "slotmesh.dev/e2e!=control"];
    test_cluster.plane.kubectl(&of_stories).await?;
    let deployment = format!("deployment/{RELEASE}-operator");
    let mut rollout = vec!["rollout", "status", &deployment, "-n", OPERATOR_NAMESPACE];
    rollout.extend(["--timeout", "120s"]);
    test_cluster.plane.kubectl(&rollout).await.map(drop)
}
