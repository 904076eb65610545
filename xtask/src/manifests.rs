//! Writes what `make manifests` makes from the chart: `deploy/install.yaml`, the manifests that it
//! renders by default, for users without Helm; `deploy/monitoring/`; and the sample of a store.

pub mod monitoring;

use std::path::Path;

use anyhow::{Result, ensure};

use crate::helm::{CHART, Helm, RELEASE, STORE_CHART};

/// The folder.
pub const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy");
/// Arguments for Helm. The annotation that keeps the CRDs is for Helm only; with kubectl the user
/// decides.
pub const HELM_ARGUMENTS: [&str; 8] = [
    "template",
    RELEASE,
    CHART,
    "--namespace",
    "slotmesh-system",
    "--skip-tests",
    "--set",
    "crds.keep=false",
];
/// The sample of a Valkey store, and the arguments for Helm that render it.
pub const STORE_SAMPLE: &str = "samples/valkey-replicas.yaml";
pub const STORE_ARGUMENTS: [&str; 4] =
    ["template", "store", STORE_CHART, "--set=password.none=true"];
const STORE_HEAD: &str = "\
# A Valkey cluster that keeps its keys: three primaries, a replica for each, and a disk for every server. It needs Valkey 9
# and a default StorageClass. It has no password. Clients begin with the address store:6379.
# Made by `make manifests` from charts/slotmesh-valkey. Install that chart for a store of your own: docs/replicas.md.
";
const HEAD: &str = "\
# SlotMesh as its chart installs it by default; made by `make manifests`, not by hand.
#   kubectl apply --server-side -f install.yaml
apiVersion: v1
kind: Namespace
metadata:
  name: slotmesh-system
  labels:
    app.kubernetes.io/part-of: slotmesh
    pod-security.kubernetes.io/enforce: restricted
";
/// Lines that have a meaning for Helm only.
const OF_HELM: [&str; 3] = [
    "# Source: ",
    "app.kubernetes.io/managed-by: Helm",
    "helm.sh/chart: ",
];

/// The content of the file, made from Helm's output.
///
/// # Errors
/// When it contains something that has no meaning without Helm.
pub fn install_yaml(rendered: &str) -> Result<String> {
    without_helm(HEAD, rendered)
}

/// The same for the sample of a store.
///
/// # Errors
/// As [`install_yaml`].
pub fn store_sample(rendered: &str) -> Result<String> {
    without_helm(STORE_HEAD, rendered.trim_start_matches("---\n"))
}

fn without_helm(head: &str, rendered: &str) -> Result<String> {
    let lines = rendered.lines().map(str::trim_end).filter(|line| {
        let text = line.trim_start();
        !OF_HELM.iter().any(|of_helm| text.starts_with(of_helm))
    });
    let mut file = head.to_owned();
    for line in lines {
        ensure!(!line.contains("helm.sh/"), "only Helm understands `{line}`");
        file.push_str(line);
        file.push('\n');
    }
    Ok(file)
}

/// Chart.yaml with the version of the application from Cargo.toml, the only place where a person
/// sets it.
fn versioned(chart: &str) -> String {
    let lines = chart.lines().map(|line| match line.split_once(' ') {
        Some(("appVersion:", _)) => {
            concat!("appVersion: ", env!("CARGO_PKG_VERSION"), "\n").to_owned()
        }
        _ => format!("{line}\n"),
    });
    lines.collect()
}

/// Writes the files, and the version into the chart.
///
/// # Errors
/// When Helm fails, or a file cannot be written.
pub fn write(helm: &Helm) -> Result<()> {
    let chart = Path::new(CHART).join("Chart.yaml");
    std::fs::write(&chart, versioned(&std::fs::read_to_string(&chart)?))?;
    let deploy = Path::new(DEPLOY);
    let install = install_yaml(&helm.run(&HELM_ARGUMENTS)?)?;
    std::fs::write(deploy.join("install.yaml"), install)?;
    let sample = store_sample(&helm.run(&STORE_ARGUMENTS)?)?;
    std::fs::write(deploy.join(STORE_SAMPLE), sample)?;
    let rendered = helm.run(&monitoring::HELM_ARGUMENTS)?;
    std::fs::create_dir_all(deploy.join("monitoring/dashboards"))?;
    for (path, text) in monitoring::files(&rendered)? {
        std::fs::write(deploy.join("monitoring").join(path), text)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
