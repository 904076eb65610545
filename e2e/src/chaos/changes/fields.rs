//! The table of changes to a spec, which stands in `fields.yaml`.

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Cost;
use crate::chaos::workloads::Workload;

const TABLE: &str = include_str!("fields.yaml");

/// A row of the table. The head of that file explains its keys.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Field {
    #[serde(rename = "field")]
    pub path: String,
    pub kind: Workload,
    with: Option<Value>,
    values: Vec<Value>,
    #[serde(default)]
    pub moves: bool,
    pub degraded: Option<String>,
    pub cost: Option<Cost>,
    chaos: Option<bool>,
}

pub fn all() -> Result<Vec<Field>> {
    let table = TABLE.replace("$VERSION", env!("CARGO_PKG_VERSION"));
    serde_saphyr::from_str(&table).context("fields.yaml")
}

impl Field {
    /// For each value, the merge patch that gives it to the spec of the row's kind.
    pub fn patches(&self) -> impl Iterator<Item = Value> {
        self.values.iter().map(|value| {
            let names = self.path.rsplit('.');
            let patch = names.fold(value.clone(), |inner, name| json!({name: inner}));
            let with = self.with.clone().unwrap_or_else(|| json!({}));
            combined(with, patch)
        })
    }

    /// The specs that the row leads through, if it begins with this one.
    pub fn specs(&self, usual: &Value) -> Vec<Value> {
        let patched = |patch| {
            let mut spec = usual.clone();
            json_patch::merge(&mut spec, &patch);
            spec
        };
        self.patches().map(patched).collect()
    }

    /// The workload to which `make chaos` may do this. Its pods behind routers also use the
    /// library.
    pub fn in_chaos(&self) -> Option<Workload> {
        let workload = match self.kind {
            Workload::Library | Workload::Router => Workload::Routed,
            kind => kind,
        };
        (self.cost.is_none() && self.chaos != Some(false)).then_some(workload)
    }
}

/// One merge patch that does what both do. Unlike a merge, it keeps the nulls of the second.
fn combined(first: Value, second: Value) -> Value {
    let (Value::Object(mut fields), Value::Object(more)) = (first, second.clone()) else {
        return second;
    };
    for (name, value) in more {
        let before = fields.remove(&name).unwrap_or_default();
        fields.insert(name, combined(before, value));
    }
    fields.into()
}

/// The merge patch that takes `patch` back, where it was applied to `usual`.
pub fn undoing(patch: &Value, usual: &Value) -> Value {
    let (Value::Object(changed), Value::Object(_)) = (patch, usual) else {
        return usual.clone();
    };
    let undo = |(name, value): (&String, &Value)| {
        let usual = usual.get(name).unwrap_or(&Value::Null);
        (name.clone(), undoing(value, usual))
    };
    Value::Object(changed.iter().map(undo).collect())
}

#[cfg(test)]
mod tests;
