//! What the operators of earlier releases have stored in a real API server opens whole.
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, from_value, to_value};
use slotmesh_api::{GossipCell, GossipCluster};
use slotmesh_mesh::slot::SLOT_COUNT;

use super::*;
use crate::cells::record::{from_object, to_object};

/// Whether everything in `old` is in `new`, which may have more fields.
fn keeps(new: &Value, old: &Value) -> bool {
    match old {
        Value::Object(fields) => fields.iter().all(|(name, it)| keeps(&new[name], it)),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .all(|(place, it)| keeps(&new[place], it)),
        _ => new == old,
    }
}

#[test]
fn stored_clusters_find_their_keys_and_these_open_their_records() {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("../e2e/released/stored");
    for folder in stored.read_dir().unwrap() {
        let folder = folder.unwrap().path();
        let text = |file| std::fs::read_to_string(folder.join(file)).unwrap();
        let json = |file| text(file).parse::<Value>().unwrap();
        let object: GossipCluster = from_value(json("cluster.json")).unwrap();
        assert!(
            keeps(&to_value(&object).unwrap(), &json("cluster.json")),
            "{folder:?}"
        );
        let cluster = ClusterKey {
            namespace: object.namespace().unwrap(),
            name: object.name_any(),
            uid: object.uid().unwrap().parse().unwrap(),
        };

        let secrets: Vec<Secret> = from_value(json("secrets.json")["items"].take()).unwrap();
        let secret = |name| secrets.iter().find(|it| it.name_any() == name).unwrap();
        let (ca, map_keys) = secret_names(&cluster);
        read_ca(secret(ca), &cluster).unwrap();
        let (signing, seal, _) = read_map_keys(secret(map_keys), &cluster).unwrap();
        assert_eq!(
            STANDARD.encode(signing.public().as_bytes()),
            text("map-keys").trim()
        );

        let mut slots = 0;
        for stored in json("cells.json")["items"].as_array().unwrap() {
            let cell: GossipCell = from_value(stored.clone()).unwrap();
            let map = from_object(&cluster, &cell, &seal).unwrap().map;
            let owner = cell.owner_references()[0].clone();
            let written = to_object(&cluster, owner, None, &map, &seal).unwrap();
            assert!(
                keeps(&to_value(written.spec).unwrap(), &stored["spec"]),
                "{folder:?}"
            );
            slots += map.slots.len();
        }
        assert_eq!(slots, SLOT_COUNT, "{folder:?}");
    }
}
