use super::*;

fn object(cluster: &str, cell: &str, version: &str) -> Object {
    serde_json::from_value(serde_json::json!({"metadata": {
        "namespace": "default", "name": cell, "resourceVersion": version,
        "labels": {LABEL_CLUSTER: cluster},
    }}))
    .unwrap()
}

fn name(cluster: &str) -> Name {
    ("default".into(), cluster.into())
}

#[tokio::test]
async fn versions_follow_the_watch_and_a_new_listing() {
    let (records, changes) = (Records::default(), Changes::default());
    let mut notified = changes.subscribe();
    let events = [
        Event::Init,
        Event::InitApply(object("a", "a-1", "5")),
        Event::InitApply(object("b", "b-1", "6")),
        Event::InitDone,
        Event::Apply(object("a", "a-1", "7")),
        Event::Apply(object("a", "a-2", "8")),
        Event::Delete(object("a", "a-1", "9")),
        // The watch was down, and b-1 has vanished since.
        Event::Init,
        Event::InitApply(object("a", "a-2", "11")),
        Event::InitDone,
    ];
    let stream = futures::stream::iter(events.map(Ok));
    records.clone().follow(stream, changes.clone()).await;
    let expected = BTreeMap::from([("a-2".to_owned(), "11".to_owned())]);
    assert_eq!(records.of(&name("a")), expected);
    assert_eq!(records.of(&name("b")), BTreeMap::new());
    assert_eq!(crate::changes::tests::drain(&mut notified), ["a", "b"]);
}
