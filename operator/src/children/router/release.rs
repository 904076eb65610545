//! What a cluster's routers can do. Those of 0.2.0 exit on `missingKey: Assign`, and pass the paths
//! that later ones answer themselves on to the application. Those of 0.3.0 ignore `router.cookie`
//! and `router.accessLog`.
//!
//! The name of an image does not tell its version. But routers run the image of the agents, and the
//! wire version of the map tells theirs.

use serde_json::Value;
use slotmesh_api::{GossipCluster, MissingKey};
use slotmesh_map::map::{WIRE_VERSION_WITH_FOLDERS, WIRE_VERSION_WITH_SESSIONS};

/// What is known about the program in the routers' image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// It does all that the spec can ask for.
    Current,
    /// Some agents are of 0.3.0, so it may be too.
    WithoutNewestSettings,
    /// Some agents are of 0.2.0 or older, so it may be too.
    Older,
    /// `podOverrides` give routers and agents different images, so it may be of any release.
    Unknown,
}

impl Release {
    /// `wire_version` is that of the recorded maps, or 0 while this operator has read none. Then
    /// the status counts, so that a new leader makes the same pod template as the one before.
    /// Returns `None` if the cluster has never had a map.
    #[must_use]
    pub fn of(cluster: &GossipCluster, default_image: &str, wire_version: u16) -> Option<Self> {
        let reported = || u16::try_from(cluster.status.as_ref()?.wire_version?).ok();
        let wire_version = Some(wire_version)
            .filter(|version| *version > 0)
            .or_else(reported)?;
        let (agent, router) = (cluster.spec.agent.as_ref(), cluster.spec.router.as_ref());
        let shared = cluster.agent_image().unwrap_or(default_image);
        let of_agents = agent.and_then(|agent| image_in(agent.pod_overrides.as_ref()?, "agent"));
        let of_routers =
            router.and_then(|router| image_in(router.pod_overrides.as_ref()?, "router"));
        Some(
            if of_agents.unwrap_or(shared) != of_routers.unwrap_or(shared) {
                Self::Unknown
            } else if wire_version < WIRE_VERSION_WITH_SESSIONS {
                Self::Older
            } else if wire_version < WIRE_VERSION_WITH_FOLDERS {
                Self::WithoutNewestSettings
            } else {
                Self::Current
            },
        )
    }

    #[must_use]
    pub fn is_after_0_2(self) -> bool {
        matches!(self, Self::Current | Self::WithoutNewestSettings)
    }
}

/// The settings of the spec that a router of that release may not carry out.
#[must_use]
pub fn newer_settings(cluster: &GossipCluster, release: Release) -> Vec<&'static str> {
    let router = cluster.spec.router.as_ref();
    let assigns = router.is_some_and(|router| router.missing_key == MissingKey::Assign);
    let drains = router.is_some_and(|router| router.drain_seconds.is_some());
    let after_0_2 = [
        assigns.then_some("router.missingKey: Assign"),
        drains.then_some("router.drainSeconds"),
        cluster
            .keep_slots_in_use()
            .map(|_| "balancing.keepSlotsInUse"),
    ];
    let after_0_2 = after_0_2.into_iter().filter(|_| !release.is_after_0_2());
    let has_cookie = router.is_some_and(|router| router.cookie.is_some());
    let logs = router.is_some_and(|router| router.access_log == Some(true));
    let keeps_streams = router.is_some_and(|router| router.keep_streams_seconds.is_some());
    let after_0_3 = [
        has_cookie.then_some("router.cookie"),
        logs.then_some("router.accessLog"),
        keeps_streams.then_some("router.keepStreamsSeconds"),
    ];
    let after_0_3 = after_0_3
        .into_iter()
        .filter(|_| release != Release::Current);
    after_0_2.chain(after_0_3).flatten().collect()
}

fn image_in<'a>(overrides: &'a Value, container: &str) -> Option<&'a str> {
    let containers = overrides.pointer("/spec/containers")?.as_array()?;
    let ours = containers
        .iter()
        .filter(|candidate| candidate["name"] == container);
    ours.rev().find_map(|container| container["image"].as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn release(mut spec: Value, reported: Option<u16>, recorded: u16) -> Option<Release> {
        spec["router"]["key"] = json!({"path": true});
        let mut cluster = GossipCluster::new("docs", serde_json::from_value(spec).unwrap());
        cluster.status = serde_json::from_value(json!({"wireVersion": reported})).unwrap();
        Release::of(&cluster, "default:1", recorded)
    }

    #[test]
    fn the_maps_decide_and_until_they_are_read_the_status() {
        for (reported, recorded, expected) in [
            (None, 0, None),
            (None, 5, Some(Release::Current)),
            (Some(5), 0, Some(Release::Current)),
            (Some(5), 4, Some(Release::WithoutNewestSettings)),
            (Some(3), 0, Some(Release::Older)),
            (Some(4), 3, Some(Release::Older)),
        ] {
            assert_eq!(release(json!({}), reported, recorded), expected);
        }
    }

    #[test]
    fn agents_say_nothing_about_another_image() {
        let with = |name: &str, image: &str| json!({"podOverrides": {"spec": {"containers": [{"name": name, "image": image}]}}});
        for (agent, router, expected) in [
            (json!({}), with("router", "old:1"), Release::Unknown),
            (with("agent", "own:2"), json!({}), Release::Unknown),
            (
                with("agent", "own:2"),
                with("router", "own:2"),
                Release::Current,
            ),
            (
                json!({"image": "own:2"}),
                with("router", "own:2"),
                Release::Current,
            ),
            (json!({}), with("sidecar", "other:1"), Release::Current),
        ] {
            let spec = json!({"agent": agent, "router": router});
            assert_eq!(release(spec, None, 5), Some(expected));
        }
    }
}
