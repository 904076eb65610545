//! The cluster DNS of real nodes: the address of each Service, or the pods of a headless one, all
//! or by name (RFC 1035, section 4.1). It runs in the harness, so it outlives any node.

use std::ffi::OsString;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, ResourceExt};
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::host::network::{Family, UPLINK_HARNESS};
use crate::host::run_folder::RunFolder;

pub(super) const DOMAIN: &str = "cluster.local";
const HEADER_BYTES: usize = 12;
/// The types A and AAAA of the class IN.
const IPV4: [u8; 4] = [0, 1, 0, 1];
const IPV6: [u8; 4] = [0, 28, 0, 1];
const NO_SUCH_NAME: u8 = 3;

/// So many IPv6 addresses fit into a response over UDP.
const ADDRESSES_MAX: usize = 14;

/// Answers until the tasks are dropped. It learns of endpoints late by `lag`.
pub(super) async fn serve(
    client: Client,
    family: Family,
    lag: watch::Receiver<Duration>,
) -> Result<JoinSet<()>> {
    let socket = UdpSocket::bind((family.address(UPLINK_HARNESS), 53))
        .await
        .context("the port of the cluster DNS")?;
    let (services, writer) = reflector::store();
    let events = watcher(
        Api::<Service>::all(client.clone()),
        watcher::Config::default(),
    );
    let mut tasks = JoinSet::new();
    tasks.spawn(
        events
            .default_backoff()
            .reflect(writer)
            .for_each(|_| async {}),
    );
    let (slices, mut writer) = reflector::store();
    let events = watcher(
        Api::<EndpointSlice>::all(client),
        watcher::Config::default(),
    );
    let (delay, mut delayed) = mpsc::unbounded_channel();
    tasks.spawn(events.default_backoff().for_each(move |event| {
        let _ = delay.send((Instant::now() + *lag.borrow(), event));
        async {}
    }));
    tasks.spawn(async move {
        while let Some((due, event)) = delayed.recv().await {
            sleep_until(due).await;
            if let Ok(event) = event {
                writer.apply_watcher_event(&event);
            }
        }
    });
    tasks.spawn(async move {
        let mut query = [0; 512];
        while let Ok((length, pod)) = socket.recv_from(&mut query).await {
            if let Some(answer) = query
                .get(..length)
                .and_then(|query| answer(query, &services, &slices))
            {
                // If the answer is lost, the resolver retries.
                let _ = socket.send_to(&answer, pod).await;
            }
        }
    });
    Ok(tasks)
}

fn answer(
    query: &[u8],
    services: &Store<Service>,
    slices: &Store<EndpointSlice>,
) -> Option<Vec<u8>> {
    let (mut labels, mut at) = (Vec::new(), HEADER_BYTES);
    while let length @ 1.. = usize::from(*query.get(at)?) {
        labels.push(str::from_utf8(query.get(at + 1..=at + length)?).ok()?);
        at += 1 + length;
    }
    let question = query.get(HEADER_BYTES..=at + IPV4.len())?;
    let addresses = addresses_of(&labels.join("."), services, slices).unwrap_or_default();
    let code = if addresses.is_empty() {
        NO_SUCH_NAME
    } else {
        0
    };
    let records: Vec<_> = addresses
        .into_iter()
        .map(|address| match address {
            IpAddr::V4(address) => (IPV4, 4, address.octets().to_vec()),
            IpAddr::V6(address) => (IPV6, 16, address.octets().to_vec()),
        })
        .filter(|(kind, ..)| question.ends_with(kind))
        .take(ADDRESSES_MAX)
        .collect();
    // The flags of an authoritative answer, then the number of entries in each of four sections.
    let header = [
        0x85,
        0x80 | code,
        0,
        1,
        0,
        records.len().try_into().ok()?,
        0,
        0,
        0,
        0,
    ];
    let mut answer = [query.get(..2)?, &header, question].concat();
    for (kind, length, octets) in records {
        let (name_of_question, seconds) = ([0xc0, 12], [0, 0, 0, 5]);
        answer.extend(
            [
                &name_of_question[..],
                &kind,
                &seconds,
                &[0, length],
                &octets,
            ]
            .concat(),
        );
    }
    Some(answer)
}

fn addresses_of(
    name: &str,
    services: &Store<Service>,
    slices: &Store<EndpointSlice>,
) -> Option<Vec<IpAddr>> {
    let mut labels = name
        .strip_suffix(DOMAIN)?
        .strip_suffix(".svc.")?
        .rsplitn(3, '.');
    let (namespace, name, pod) = (labels.next()?, labels.next()?, labels.next());
    let service = services.get(&ObjectRef::new(name).within(namespace))?;
    if let Ok(address) = service.spec.as_ref()?.cluster_ip.as_ref()?.parse() {
        return pod.is_none().then(|| vec![address]);
    }
    let slices = slices.state();
    let own = slices.iter().filter(|slice| {
        slice
            .owner_references()
            .iter()
            .any(|owner| Some(&owner.uid) == service.metadata.uid.as_ref())
    });
    let endpoints = own.flat_map(|slice| &slice.endpoints).filter(|endpoint| {
        let ready = endpoint
            .conditions
            .as_ref()
            .and_then(|conditions| conditions.ready);
        ready != Some(false) && (pod.is_none() || endpoint.hostname.as_deref() == pod)
    });
    endpoints
        .map(|endpoint| endpoint.addresses.first()?.parse().ok())
        .collect()
}

/// The words that run a program of this machine with the resolver of a pod in that namespace.
///
/// # Errors
/// When the resolver's file cannot be written.
pub fn with_cluster_dns(namespace: &str, run: &RunFolder) -> Result<Vec<OsString>> {
    let file = run.path().join("pod-resolv.conf");
    let text = format!(
        "nameserver {UPLINK_HARNESS}\nsearch {namespace}.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}\noptions ndots:5\n"
    );
    std::fs::write(&file, text)?;
    let script = r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#;
    let words = ["unshare", "--mount", "sh", "-c", script].map(OsString::from);
    Ok(words.into_iter().chain([file.into()]).collect())
}
