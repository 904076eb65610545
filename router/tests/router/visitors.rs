//! `missingKey: Assign`: where visitors go when maps change and differ, and what pods and caches
//! see of it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use serde_json::{Value, json};
use slotmesh_map::slot::{SlotSet, slot_of_key};
use tokio::io::AsyncBufReadExt;

use crate::rig::{Rig, closed_port, map, owner, pod, slot};
use crate::wire::{self, Wire, assert_has, soon};

const BY_COOKIE: &str = "--key=cookie:id --missing-key=Assign";
const BY_HEADER: &str = "--key=header:id --missing-key=Assign";
const KEEP: &str = "--key=cookie:id --missing-key=Assign --idle-seconds=600";
const EVEN: [&str; 3] = ["0-5460", "5461-10922", "10923-16383"];
/// Pod 1 has got all slots of pod 0.
const WITHOUT_FIRST: [&str; 3] = ["", "0-10922", "10923-16383"];
/// Each pod has given up all its slots, and got others.
const ROTATED: [&str; 3] = ["10923-16383", "0-5460", "5461-10922"];
const ONLY_FIRST: [&str; 3] = ["0-16383", "", ""];
/// A tag as 0.3.0 sets it. Its slot is one of pod 0.
const TAG: &str = "{sm.00000}";

/// Three pods. Each answers with its number and the request's headers.
struct Pods(Vec<Value>);

impl Pods {
    async fn start() -> Self {
        let mut owners = Vec::new();
        for number in 0..3 {
            let (listener, address) = pod().await;
            tokio::spawn(wire::serve(listener).for_each(move |call| async move {
                let (name, value) = match call.0.uri().path() {
                    "/events" => ("content-type", "text/event-stream"),
                    "/script" => ("cache-control", "public, max-age=60"),
                    "/session" => ("id", "ada"),
                    "/other-session" => ("id", "bob"),
                    "/login" => ("set-cookie", "id=ada"),
                    _ => ("content-type", "text/html"),
                };
                let received = format!("pod={number} {:?}\n", call.0.headers());
                let (body, _) = call.answer(name, value);
                body.data(received);
            }));
            owners.push(owner(address, ""));
        }
        Self(owners)
    }

    /// All slots have the epoch as their token.
    fn map(&self, epoch: u64, shares: [&str; 3]) -> Value {
        let mut map = map(epoch, closed_port().1);
        map["owners"] = self.0.clone().into();
        for (number, slots) in shares.into_iter().enumerate() {
            map["owners"][number]["slots"] = slots.into();
        }
        map
    }
}

/// Publishes a map, and returns when the router goes by it.
async fn switch(rig: &Rig, map: Value) {
    let tokens = map["tokens"][0]["token"].as_u64();
    let token = tokens.or(map["epoch"].as_u64()).unwrap();
    let expected = format!("\"slotmesh-token\": \"{token}\"");
    rig.publish(map);
    soon(async { while !Browser::with(TAG).get(rig, "/").await.contains(&expected) {} }).await;
}

#[derive(Clone, Default)]
struct Browser(BTreeMap<String, String>);

impl Browser {
    fn with(key: &str) -> Self {
        Self([("id".into(), key.into())].into())
    }

    async fn send(&self, rig: &Rig, path: &str) -> Wire {
        let cookies: String = self
            .0
            .iter()
            .map(|(name, value)| format!("; {name}={value}"))
            .collect();
        let request =
            format!("GET {path} HTTP/1.1\nhost: h\nconnection: close\ncookie: a=1{cookies}\n\n");
        Wire::to(rig.address, &request).await
    }

    async fn get(&mut self, rig: &Rig, path: &str) -> String {
        let answer = self.send(rig, path).await.rest().await;
        for line in answer
            .lines()
            .filter_map(|line| line.strip_prefix("set-cookie: "))
        {
            let (name, value) = line.split(';').next().unwrap().split_once('=').unwrap();
            self.0.insert(name.into(), value.into());
        }
        answer
    }

    async fn pod(&mut self, rig: &Rig) -> usize {
        pod_of(&self.get(rig, "/").await)
    }
}

fn pod_of(answer: &str) -> usize {
    let received = answer.split_once("pod=").unwrap().1;
    received.split(' ').next().unwrap().parse().unwrap()
}

/// Sends an id in the header, if it is not empty. Returns the pod, and the id in its answer.
async fn call(rig: &Rig, path: &str, id: &str) -> (usize, String) {
    let request = format!("GET {path} HTTP/1.1\nhost: h\nconnection: close\nid: {id}\n\n");
    let answer = Wire::to(rig.address, &request).await.rest().await;
    let (head, received) = answer.split_once("pod=").unwrap();
    assert_has(received, &["no {sm."]);
    let id = head.lines().find_map(|line| line.strip_prefix("id: "));
    (pod_of(&answer), id.unwrap().into())
}

/// Browsers that share one slot of pod 0, and have shown that they store renewed cookies.
async fn crowd(rig: &Rig) -> Vec<Browser> {
    let mut crowd = vec![Browser::with(TAG); 30];
    for browser in &mut crowd {
        assert_eq!([browser.pod(rig).await, browser.pod(rig).await], [0, 0]);
    }
    crowd
}

#[tokio::test]
async fn by_default_a_browser_stays_on_its_pod_whichever_cookie_it_returns() {
    let pods = Pods::start().await;
    for (flags, path, returned) in [
        ("", "/", "id-slotmesh"),
        ("", "/login", "id"),
        ("--cookie-set-key", "/", "id"),
    ] {
        let rig = Rig::start(pods.map(1, EVEN), &format!("{BY_COOKIE} {flags}")).await;
        let mut placed = Vec::new();
        for _ in 0..10 {
            let mut browser = Browser::default();
            let pod = pod_of(&browser.get(&rig, path).await);
            let mut behind_cdn = browser.clone();
            behind_cdn.0.retain(|name, _| name == returned);
            placed.push((pod, browser, behind_cdn));
        }
        for (epoch, shares) in [(2, ROTATED), (3, EVEN)] {
            switch(&rig, pods.map(epoch, shares)).await;
            for (pod, browser, behind_cdn) in &mut placed {
                let answer = browser.get(&rig, "/").await;
                assert_has(&answer, &[&format!("pod={pod}"), "no previous-owner"]);
                assert_has(&browser.get(&rig, "/").await, &["no set-cookie"]);
                assert_eq!(behind_cdn.clone().pod(&rig).await, *pod, "{flags} {path}");
            }
        }
    }
}

#[tokio::test]
async fn a_browser_with_a_bare_tag_stays_on_its_pod_and_then_on_the_next() {
    let pods = Pods::start().await;
    let rig = Rig::start(pods.map(1, EVEN), BY_COOKIE).await;
    let mut browser = Browser::with(TAG);
    assert_eq!(browser.pod(&rig).await, 0);
    let to_second = ["", "0-16383", ""];
    for (epoch, shares, pod) in [(2, ROTATED, 0), (3, to_second, 1), (4, EVEN, 1)] {
        switch(&rig, pods.map(epoch, shares)).await;
        assert_eq!(browser.pod(&rig).await, pod);
    }
    assert_eq!(browser.0["id"], TAG);
}

#[tokio::test]
async fn a_tagged_header_stays_on_its_pod_and_never_changes() {
    let pods = Pods::start().await;
    let first = Rig::start(pods.map(1, EVEN), BY_HEADER).await;
    let rotated = Rig::start(pods.map(2, ROTATED), BY_HEADER).await;
    let without_first = Rig::start(pods.map(3, WITHOUT_FIRST), BY_HEADER).await;
    for _ in 0..30 {
        let (pod, id) = call(&first, "/session", "").await;
        // Routers of 0.7.0 go by the slot.
        let share: SlotSet = EVEN[pod].parse().unwrap();
        assert!(share.contains(slot_of_key(id.as_bytes())), "{id}");
        assert_eq!(call(&rotated, "/session", &id).await, (pod, id.clone()));
        let (next_pod, next_id) = call(&without_first, "/other-session", &id).await;
        assert_eq!(next_pod, pod.max(1));
        assert_eq!(call(&rotated, "/session", &next_id).await.0, next_pod);
    }
    let earlier = format!("{TAG}ada");
    assert_eq!(call(&first, "/session", &earlier).await, (0, earlier));
}

#[tokio::test]
async fn a_key_that_clients_share_follows_its_slot_although_a_pod_returns_it() {
    let pods = Pods::start().await;
    let first = Rig::start(pods.map(1, EVEN), BY_HEADER).await;
    let rotated = Rig::start(pods.map(2, ROTATED), BY_HEADER).await;
    let (pod, tagged) = call(&first, "/session", "ada").await;
    for key in ["ada", &tagged] {
        assert_eq!(call(&rotated, "/session", key).await.0, (pod + 1) % 3);
    }
}

async fn receive(client: &mut Wire, event: &str) {
    let mut received = String::new();
    while !received.contains(event) {
        let length = soon(client.0.read_line(&mut received)).await.unwrap();
        assert!(length > 0, "the stream has ended: {received}");
    }
}

#[tokio::test]
async fn a_visitors_stream_outlasts_its_slot_and_ends_when_the_pod_leaves() {
    for flags in [BY_COOKIE, BY_HEADER] {
        let ((listener, address), (_other_listener, other)) = (pod().await, pod().await);
        let rig = Rig::start(map(1, address), flags).await;
        let (mut client, (mut events, _)) = (rig.ask("GET /").await, Wire::at(&listener).await);
        let head = "HTTP/1.1 200 OK\ncontent-type: text/event-stream\n\n";
        events.send(&format!("{head}data: first\n\n")).await;
        receive(&mut client, "first").await;

        // The pod keeps a reserved slot, which no visitor has got.
        let mut balanced = map(2, other);
        balanced["owners"] = json!([owner(address, "63"), owner(other, "0-62,64-16383")]);
        rig.publish(balanced.clone());
        rig.shows("/metrics", &format!("pod-{}", other.port()))
            .await;
        events.send("data: second\n\n").await;
        receive(&mut client, "second").await;
        rig.counts("streams 1").await;

        balanced["epoch"] = 3.into();
        balanced["owners"][0]["draining"] = true.into();
        rig.publish(balanced);
        client.rest().await;
    }
}

#[tokio::test]
async fn only_load_that_would_move_with_its_slot_is_reported() {
    let mut rig = Rig::start(Pods::start().await.map(1, EVEN), BY_COOKIE).await;
    let mut visitor = Browser::default();
    for _ in 0..2 {
        visitor.pod(&rig).await;
    }
    Browser::with("lobby").pod(&rig).await;
    let (_, report) = soon(rig.agent.loads.recv()).await.unwrap();
    assert_eq!(report, json!({"slots": {slot("lobby"): 1}}));
}

#[tokio::test]
async fn a_crowd_whose_pod_loses_the_slot_disperses_alike_through_all_routers() {
    let pods = Pods::start().await;
    let flags = format!("{KEEP} --cookie-set-key");
    let first = Rig::start(pods.map(1, EVEN), &flags).await;
    let crowd = crowd(&first).await;
    let mut moved = pods.map(2, WITHOUT_FIRST);
    moved["moves"] =
        json!([{"slots": EVEN[0], "reason": "OwnersEnded", "previousOwner": pods.0[0]}]);
    let second = Rig::start(moved.clone(), &flags).await;
    switch(&first, moved).await;

    let previous = format!("\"slotmesh-previous-owner\": {}", pods.0[0]["address"]);
    let mut reached = BTreeSet::new();
    for mut browser in crowd {
        let mut parallel = browser.clone();
        assert_has(&parallel.get(&second, "/").await, &[&previous]);
        let pod = browser.pod(&first).await;
        assert_eq!(browser.0["id"], parallel.0["id"]);
        let later = browser.get(&second, "/").await;
        assert_has(
            &later,
            &[&format!("pod={pod}"), &previous, "\"cookie\": \"a=1\""],
        );
        // This is all that some CDNs forward.
        assert_eq!(Browser::with(&browser.0["id"]).pod(&second).await, pod);
        reached.insert(pod);
    }
    assert_eq!(reached, [1, 2].into());
}

#[tokio::test]
async fn a_new_pod_gets_most_newcomers_unless_it_is_quick_because_it_fails() {
    for fails in [false, true] {
        let mut pods = Pods::start().await;
        if fails {
            let (listener, address) = pod().await;
            tokio::spawn(wire::serve(listener).for_each(async |call| call.fail()));
            pods.0[2] = owner(address, "");
        }
        let rig = Rig::start(pods.map(1, ["0-8191", "8192-16383", ""]), KEEP).await;
        for _ in 0..300 {
            Browser::default().pod(&rig).await;
        }
        switch(&rig, pods.map(2, EVEN)).await;
        let mut at_old_pods = 0;
        for _ in 0..40 {
            let answer = Browser::default().get(&rig, "/").await;
            at_old_pods += u32::from(answer.contains("pod=0") || answer.contains("pod=1"));
        }
        let expected = if fails { 37..=39 } else { 0..=12 };
        assert!(expected.contains(&at_old_pods), "{fails}: {at_old_pods}");
    }
}

#[tokio::test]
async fn a_router_waits_for_the_map_that_a_cookie_knows_but_not_for_ever() {
    let pods = Pods::start().await;
    let informed = Rig::start(pods.map(2, WITHOUT_FIRST), KEEP).await;
    let lagging = Rig::start(pods.map(1, EVEN), KEEP).await;
    let mut browser = Browser::with(TAG);
    assert_eq!(browser.pod(&informed).await, 1);

    let cut_off = Rig::start(pods.map(1, EVEN), &format!("{KEEP} --wait-seconds=2")).await;
    assert_has(
        &browser.get(&cut_off, "/").await,
        &["pod=0", "no set-cookie"],
    );

    let catch_up = async {
        lagging.counts("waiting_requests 1").await;
        lagging.publish(pods.map(2, WITHOUT_FIRST));
    };
    assert_eq!(tokio::join!(browser.pod(&lagging), catch_up).0, 1);
}

#[tokio::test]
async fn visitors_go_back_from_a_provisional_owner_or_stay_with_it() {
    for (outcome, last_pod) in [(EVEN, 0), (WITHOUT_FIRST, 1)] {
        let pods = Pods::start().await;
        let rig = Rig::start(pods.map(1, EVEN), KEEP).await;
        let mut crowd = crowd(&rig).await;
        let mut provisional = pods.map(1, WITHOUT_FIRST);
        provisional["provisional"] = true.into();
        provisional["tokens"] = json!([{"slots": EVEN[0], "token": 2}]);
        for (map, pod) in [(provisional, 1), (pods.map(9, outcome), last_pod)] {
            switch(&rig, map).await;
            for browser in &mut crowd {
                assert_eq!(browser.pod(&rig).await, pod);
            }
        }
    }
}

/// The visitors make no request between the failover and the next move of their slot.
#[tokio::test]
async fn visitors_leave_a_provisional_owner_only_for_a_pod_that_may_have_their_session() {
    let to_third = ["", "5461-10922", "0-5460,10923-16383"];
    for flags in [BY_COOKIE, KEEP] {
        for (reason, later, last_pod) in [
            ("MembersFailed", EVEN, 0),
            ("MembersFailed", to_third, 1),
            ("OwnersFailed", EVEN, 1),
            ("OwnersFailed", to_third, 1),
        ] {
            let pods = Pods::start().await;
            let rig = Rig::start(pods.map(1, EVEN), flags).await;
            let mut crowd = crowd(&rig).await;
            let mut provisional = pods.map(1, WITHOUT_FIRST);
            provisional["provisional"] = true.into();
            provisional["tokens"] = json!([{"slots": EVEN[0], "token": 2}]);
            provisional["moves"] = json!([{"slots": EVEN[0], "reason": reason}]);
            for (map, pod) in [(provisional, 1), (pods.map(33, later), last_pod)] {
                switch(&rig, map).await;
                for (index, browser) in crowd.iter_mut().enumerate() {
                    for _ in 0..=index % 2 {
                        assert_eq!(browser.pod(&rig).await, pod, "{flags} {reason} {later:?}");
                    }
                }
            }
        }
    }
}

#[tokio::test]
async fn an_idle_visitor_leaves_a_draining_pod_unless_a_stream_may_be_open() {
    let pods = Pods::start().await;
    let flags = KEEP.replace("600", "1 --cookie-set-key");
    let rig = Rig::start(pods.map(1, ONLY_FIRST), &flags).await;
    let (mut listener, mut reader) = (Browser::default(), Browser::default());
    listener.get(&rig, "/events").await;
    reader.get(&rig, "/").await;
    let mut only_key = Browser::with(&reader.0["id"]);
    let keeps_first_cookies = reader.clone();
    let mut own = SlotSet::empty();
    for browser in [&mut listener, &mut reader] {
        let answer = browser.get(&rig, "/").await;
        let (_, rest) = answer.split_once("\"slotmesh-slot\": \"").unwrap();
        own = own.union(&rest.split('"').next().unwrap().parse().unwrap());
    }
    let others = SlotSet::full().difference(&own).to_string();
    let mut map = pods.map(2, [&own.to_string(), &others, ""]);
    map["owners"][0]["draining"] = true.into();
    switch(&rig, map).await;

    // Any request would end the silence, so there is no condition to wait on.
    tokio::time::sleep(Duration::from_millis(2100)).await;
    assert_ne!(reader.pod(&rig).await, 0);
    for _ in 0..3 {
        assert_eq!(keeps_first_cookies.clone().pod(&rig).await, 0);
    }
    assert_eq!(listener.pod(&rig).await, 0);
    assert_eq!(only_key.pod(&rig).await, 0);
}

#[tokio::test]
async fn keys_of_an_earlier_release_keep_their_pod_however_a_front_end_writes_them() {
    let pods = Pods::start().await;
    let encoded = TAG.replace('{', "%7B").replace('}', "%7D");
    for flags in [KEEP, &format!("{KEEP} --cookie-name=route")] {
        let rig = Rig::start(pods.map(1, EVEN), flags).await;
        for (key, received) in [
            (TAG.to_owned(), "a=1"),
            (format!("\"{TAG}\""), "a=1"),
            (encoded.clone(), "a=1"),
            (format!("{TAG}ada"), "a=1; id=ada"),
            (format!("{encoded}s%3Aada"), "a=1; id=s%3Aada"),
        ] {
            let (mut browser, received) =
                (Browser::with(&key), format!("\"cookie\": \"{received}\""));
            for path in ["/", "/events", "/"] {
                assert_has(&browser.get(&rig, path).await, &["pod=0", &received]);
            }
            assert_eq!((&browser.0["id"], browser.0.len()), (&key, 3));
        }
    }
}

#[tokio::test]
async fn idle_browsers_of_0_4_0_keep_their_pod_and_spread_after_a_scale_out() {
    let pods = Pods::start().await;
    let rig = Rig::start(pods.map(1, EVEN), KEEP).await;
    // Ends a visitor cookie after its twelfth number, as 0.4.0 does, or only makes it an hour
    // older.
    let age = |browser: &mut Browser, numbers: usize| {
        let visitor_cookie = browser.0.get_mut("id-slotmesh").unwrap();
        let mut fields = Vec::from_iter(visitor_cookie.split('-').map(str::to_owned).take(numbers));
        fields[4] = format!("{:x}", u64::from_str_radix(&fields[4], 16).unwrap() - 3600);
        *visitor_cookie = fields.join("-");
    };
    let mut browsers = crowd(&rig).await;
    for (id, browser) in (0..).step_by(1000).zip(&mut browsers) {
        age(browser, 12);
        let visitor_cookie = browser.0.get_mut("id-slotmesh").unwrap();
        *visitor_cookie = format!("1-{id:x}-{}", visitor_cookie.splitn(3, '-').last().unwrap());
        assert_eq!(browser.pod(&rig).await, 0);
        age(browser, usize::MAX);
        assert_eq!(browser.pod(&rig).await, 0);
    }

    switch(&rig, pods.map(2, ONLY_FIRST)).await;
    let mut browsers = vec![Browser::default(); 600];
    for browser in &mut browsers {
        browser.pod(&rig).await;
    }
    switch(&rig, pods.map(3, EVEN)).await;
    let mut on_old_pod = 0;
    for browser in &mut browsers {
        age(browser, usize::MAX);
        browser.pod(&rig).await;
        age(browser, usize::MAX);
        on_old_pod += usize::from(browser.pod(&rig).await == 0);
    }
    assert!((130..270).contains(&on_old_pod), "{on_old_pod} of 600");
}

#[tokio::test]
async fn only_an_answer_with_a_cookie_is_kept_from_shared_caches() {
    let flags = format!("{KEEP} --cookie-set-key");
    let rig = Rig::start(Pods::start().await.map(1, EVEN), &flags).await;
    let mut browser = Browser::default();
    let first = browser.get(&rig, "/script").await;
    assert_has(
        &first,
        &["set-cookie", "cache-control: private, max-age=60\n"],
    );
    for mut browser in [Browser::with(&browser.0["id"]), browser] {
        let next = browser.get(&rig, "/script").await;
        assert_has(
            &next,
            &["no set-cookie", "cache-control: public, max-age=60\n"],
        );
    }
}

#[test]
fn settings_that_would_spoil_a_cookie_are_refused() {
    for (flag, advice) in [
        ("--cookie-name=id", "must differ"),
        ("--cookie-name=a=b", "without ="),
        ("--cookie-path=/a;b", "percent-encode"),
        ("--cookie-domain=https://a.test", "a DNS name"),
    ] {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_slotmesh-router"))
            .args(KEEP.split(' '))
            .args(["--url=http://127.0.0.1:1", flag])
            .output();
        assert_has(
            &String::from_utf8(output.unwrap().stderr).unwrap(),
            &[advice],
        );
    }
}
