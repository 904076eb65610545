//! Builds what SlotMesh ships beside its source: images, releases and generated files. Its tests
//! check the conventions that every file of the repository follows.

pub mod chart_docs;
#[cfg(test)]
mod conventions;
mod debian;
pub mod field_docs;
pub mod helm;
pub mod image;
pub mod manifests;
mod notices;
pub mod platform;
pub mod release;
mod sbom;
