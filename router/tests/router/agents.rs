//! The router and the agents.

use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::rig::{Agent, Rig, after_failure, closed_port, map, pod, slot};
use crate::wire::{Wire, assert_has, soon};

#[tokio::test]
async fn it_leaves_an_agent_that_is_silent_or_cut_off() {
    for is_silent in [true, false] {
        let ((_port, dead), (pod, next)) = (closed_port(), pod().await);
        let mut first = map(1, dead);
        first["members"][0]["address"] = "127.0.0.2:7400".into();
        let rig = Rig::start(first.clone(), "").await;
        let other = TcpListener::bind(("127.0.0.2", rig.agent_port))
            .await
            .unwrap();
        let _other = Agent::on(other, after_failure(2, next));
        first["stale"] = true.into();
        rig.publish(if is_silent { Value::Null } else { first });
        let client = rig.ask("GET /k").await;
        Wire::at(&pod).await.0.ok("found").await;
        assert_has(&client.rest().await, &["found"]);
    }
}

#[tokio::test]
async fn it_reports_the_requests_of_each_slot() {
    let (pod, address) = pod().await;
    let mut rig = Rig::start(map(1, address), "--load-token=secret").await;
    for request in ["GET /", "GET /k", "POST /k", "GET /k"] {
        let client = rig.ask(request).await;
        Wire::at(&pod).await.0.ok("").await;
        client.rest().await;
    }
    let mut sum = 0;
    while sum < 3 {
        let (token, report) = soon(rig.agent.loads.recv()).await.unwrap();
        assert_has(&token, &["Bearer secret"]);
        let cost = report["slots"][slot("k")].as_u64().unwrap();
        assert_eq!(report, json!({"slots": {slot("k"): cost}}));
        sum += cost;
    }
    assert_eq!(sum, 3);
}
