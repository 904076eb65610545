use serde_json::json;
use slotmesh_mesh::identity::Uid;

use super::*;

fn stalled_by(message: &str, overrides: Option<&Value>) -> Stalled {
    let key = ClusterKey {
        namespace: "team".into(),
        name: "lower".into(),
        uid: Uid::NIL,
    };
    let child = Child {
        api_version: "apps/v1",
        kind: "DaemonSet",
        plural: "daemonsets",
        name: "lower-agent".into(),
        object: json!({}),
        for_older: None,
    };
    let error = ApplyError::Invalid {
        kind: "DaemonSet",
        name: "lower-agent".into(),
        message: message.into(),
    };
    refused(&key, &error, &child, overrides)
}

#[test]
fn a_refused_spec_needs_a_person() {
    let effect = r#"DaemonSet.apps "lower-agent" is invalid: spec.template.spec.tolerations[0].effect: Unsupported value: "noschedule""#;
    let stalled = stalled_by(effect, None);
    assert_eq!(stalled.reason, reasons::INVALID_SPEC);
    let next = "kubectl -n team edit gossip lower";
    assert!(
        stalled.message.contains("tolerations[0].effect"),
        "{}",
        stalled.message
    );
    assert!(stalled.message.ends_with(next), "{}", stalled.message);

    let others = json!({"spec": {"hostNetwork": false}});
    assert_eq!(
        stalled_by(effect, Some(&others)).reason,
        reasons::INVALID_SPEC
    );
    let theirs = json!({"spec": {"tolerations": []}});
    let reason = stalled_by(effect, Some(&theirs)).reason;
    assert_eq!(reason, reasons::INVALID_POD_OVERRIDES);
}
