//! The sample of a cache as users get it, applied over a running cache without a password by the
//! steps of the changelog.

use anyhow::{Result, ensure};
use slotmesh_e2e::cluster::test_cluster::{NAMESPACE, TestCluster};
use slotmesh_e2e::workloads::valkey::{self, MANIFEST, NAME};

use super::store::protection::valkey_cli;
use super::{NODES, create, delete};
use crate::expect;

const SAMPLE: &str = include_str!("../../../../deploy/samples/valkey.yaml");
const PASSWORD: &str = "a secret";
const KEYS: usize = 300;

pub async fn run(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("cache-password", NODES).await?;
    let smaller = |sample: &str| sample.replace("replicas: 6", "replicas: 3");
    let kubectl = async |words: &[&str]| {
        let words = [words, &["-n", NAMESPACE]].concat();
        test_cluster.plane.kubectl(&words).await
    };
    let open = smaller(&std::fs::read_to_string(MANIFEST)?);
    create(test_cluster, &open, NODES).await?;
    valkey::serving(test_cluster, 3).await?;
    let mut client = valkey::client(test_cluster).await?;
    for key in 0..KEYS {
        valkey::write(&mut client, key).await?;
    }

    let password = format!("--from-literal=password={PASSWORD}");
    kubectl(&["create", "secret", "generic", "cache-password", &password]).await?;
    for pod in valkey::pods(test_cluster).await? {
        let login = [
            "config",
            "set",
            "primaryuser",
            "default",
            "primaryauth",
            PASSWORD,
        ];
        ensure!(valkey_cli(&pod, &login, "").await?.trim() == "OK");
    }
    create(test_cluster, &smaller(SAMPLE), NODES).await?;
    kubectl(&["rollout", "status", "statefulset/cache"]).await?;
    for kind in ["Reconciling", "Degraded"] {
        expect::condition(test_cluster, NAME, kind, "AsExpected").await?;
    }

    let pods = valkey::pods(test_cluster).await?;
    let questions = String::from_iter((0..KEYS).map(|key| format!("EXISTS key-{key}\n")));
    for (login, expected) in [(&["-a", PASSWORD][..], KEYS), (&[], 0)] {
        let answers = valkey_cli(&pods[0], login, &questions).await?;
        let found = answers.lines().filter(|answer| *answer == "1").count();
        ensure!(found == expected, "{login:?} finds {found} keys");
    }
    delete(test_cluster).await?;
    kubectl(&["delete", "secret", "cache-password"]).await?;
    nodes.remove().await;
    Ok(())
}
