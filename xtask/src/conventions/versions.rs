//! Files name the current version, and the chart keeps what the previous release had.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::root;

#[test]
fn the_chart_keeps_the_values_and_fields_of_the_previous_release() {
    let folder = tempfile::tempdir().unwrap();
    let unpacked = Command::new("tar")
        .arg("-xzf")
        .arg(root().join("e2e/released/slotmesh-56fe69c9.tgz"))
        .current_dir(&folder)
        .status();
    assert!(unpacked.unwrap().success());
    let released = settings_of(&folder.path().join("slotmesh"));
    assert!(released.len() > 50, "only {} were found", released.len());
    let today = settings_of(&root().join("charts/slotmesh"));
    let gone = Vec::from_iter(released.difference(&today));
    assert!(gone.is_empty(), "the previous release had {gone:#?}");
}

/// The paths of all values in a chart's schema, and of all fields in its CRDs.
fn settings_of(chart: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let read = |file: &Path| std::fs::read_to_string(file).unwrap();
    let values: Value = serde_json::from_str(&read(&chart.join("values.schema.json"))).unwrap();
    add_properties(&values, &values, "values", &mut found);
    for file in files(&chart.join("files/crds")) {
        let crd: Value = serde_saphyr::from_str(&read(&file)).unwrap();
        let kind = crd["spec"]["names"]["kind"].as_str().unwrap();
        let schema = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        add_properties(schema, schema, kind, &mut found);
    }
    found
}

fn add_properties(whole: &Value, schema: &Value, path: &str, found: &mut BTreeSet<String>) {
    let reference = schema["$ref"].as_str().and_then(|to| to.strip_prefix('#'));
    let parts = [
        reference.and_then(|to| whole.pointer(to)),
        schema.get("items"),
    ];
    for part in parts.into_iter().flatten() {
        add_properties(whole, part, path, found);
    }
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        add_properties(whole, property, &path, found);
        found.insert(path);
    }
}

fn files(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|entry| files(&entry.unwrap().path()))
            .collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// The version is set in Cargo.toml only; all other files must have the same one.
#[test]
fn every_file_names_this_version() {
    let version = env!("CARGO_PKG_VERSION");
    let root = root();
    let mut named = 0;
    for folder in ["README.md", "deploy", "docs"] {
        for file in files(&root.join(folder)) {
            let text = String::from_utf8_lossy(&std::fs::read(&file).unwrap()).into_owned();
            for image in ["slotmesh-agent:", "slotmesh-operator:"] {
                for (place, _) in text.match_indices(image) {
                    let tag = text.get(place + image.len()..).unwrap_or_default();
                    if tag.starts_with(|first: char| first.is_ascii_digit()) {
                        named += 1;
                        let file = file.display();
                        assert!(
                            tag.starts_with(version),
                            "{file} names another {image} than {version}"
                        );
                    }
                }
            }
        }
    }
    assert!(named > 2, "only {named} images were looked at");
}
