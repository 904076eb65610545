//! Applications that run on SlotMesh, and their clients.

#[cfg(feature = "tools")]
pub mod browser;
#[cfg(feature = "tools")]
pub mod cookie_jar;
pub mod counters;
#[cfg(feature = "tools")]
pub mod jobs;
#[cfg(feature = "tools")]
pub mod many_clusters;
pub mod notes;
#[cfg(feature = "tools")]
pub mod recipes;
pub mod rooms;
pub mod routed;
pub mod stock_clients;
pub mod valkey;
#[cfg(feature = "tools")]
pub mod web;
#[cfg(feature = "tools")]
pub mod wide;

use crate::cluster::images::Images;

/// The images of the stock servers that were prepared.
#[must_use]
pub fn images() -> Images {
    let mut images = valkey::images();
    images.extend(routed::images());
    images.extend(notes::image());
    images
}
