//! The chart, and the names under which the tests install it.

/// Namespace of the operator.
pub const OPERATOR_NAMESPACE: &str = "slotmesh-system";
/// The operator's user name at the API server: only this user may write records and statuses.
pub const OPERATOR_USER: &str = "system:serviceaccount:slotmesh-system:slotmesh-operator";
/// Name of the release.
pub const RELEASE: &str = "slotmesh";
/// The chart.
pub const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/slotmesh");
/// An unchanged copy of the previous release's chart.
pub const CHART_BEFORE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/released/slotmesh-56fe69c9.tgz"
);
