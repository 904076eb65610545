//! The CustomResourceDefinitions, generated from the types. `crds/` in the repository contains them
//! as YAML, and a test checks that these files are up to date.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};
use kube::CustomResourceExt;

use crate::{GossipCell, GossipCluster};

/// Every kind with the file name under `crds/`.
#[must_use]
pub fn all() -> Vec<(&'static str, CustomResourceDefinition)> {
    vec![
        (
            "slotmesh.dev_gossipclusters.yaml",
            as_stored(GossipCluster::crd()),
        ),
        (
            "slotmesh.dev_gossipcells.yaml",
            as_stored(GossipCell::crd()),
        ),
    ]
}

/// Removes the fields that the API server drops when it stores a definition: a GitOps tool would
/// report them as a difference for ever.
fn as_stored(mut definition: CustomResourceDefinition) -> CustomResourceDefinition {
    let versions = definition.spec.versions.iter_mut();
    let schemas = versions.filter_map(|version| version.schema.as_mut());
    for schema in schemas.filter_map(|schema| schema.open_api_v3_schema.as_mut()) {
        forget_false(schema);
    }
    definition
}

fn forget_false(schema: &mut JSONSchemaProps) {
    schema.nullable = schema.nullable.filter(|nullable| *nullable);
    for part in schema
        .properties
        .iter_mut()
        .flat_map(|all| all.values_mut())
    {
        forget_false(part);
    }
    if let Some(JSONSchemaPropsOrBool::Schema(part)) = &mut schema.additional_properties {
        forget_false(part);
    }
    if let Some(JSONSchemaPropsOrArray::Schema(part)) = &mut schema.items {
        forget_false(part);
    }
}
