//! Finds out what only events say: why a pod cannot be created, or what a kubelet waits for. The
//! operator reads events only while pods are missing, about one object at a time, and less and less
//! often. Without the right to list events, only the cause is missing.

use std::time::Duration;

use k8s_openapi::api::events::v1::Event;
use kube::api::ListParams;
use kube::{Api, Client};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::controller::context::Context;
use crate::controller::queue::{Name, Queue};
use crate::controller::status::Events;
use crate::controller::status::absent::{Subject, brief};

/// A DaemonSet has this much time to create pods, and a kubelet to start them. Pods that are on
/// their way need no cause.
const CREATION: Duration = Duration::from_secs(2);
const START: Duration = Duration::from_secs(10);
/// Longest time between two reads of events.
const PAUSE_MAX: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of events of one object that are read; Kubernetes folds those that are alike.
const EVENTS_MAX: u32 = 100;
/// Reason of the event about a pod that could not be created.
const FAILED_CREATE: &str = "FailedCreate";
/// Reasons of events that say no more than the status of the pod.
const IN_STATUS: [&str; 4] = ["Failed", "BackOff", "FailedScheduling", "Unhealthy"];
/// Beginnings that are cut off: of events that Kubernetes has folded, and of those that repeat
/// their reason.
const PREFIXES: [&str; 2] = ["(combined from similar events): ", "Error creating: "];

/// Reads the events about one object, for as long as the reconciler asks for them.
#[derive(Debug, Default)]
pub(in crate::controller) struct Causes(Option<Looking>);

#[derive(Debug)]
struct Looking {
    subject: Subject,
    found: watch::Receiver<Option<Events>>,
    task: JoinHandle<()>,
}

impl Drop for Looking {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Causes {
    /// What is known so far about the subject; `None` before the first read. Each read puts the
    /// cluster into the queue.
    pub(in crate::controller) fn of(
        &mut self,
        context: &Context,
        name: &Name,
        subject: Option<Subject>,
    ) -> Option<Events> {
        let looking = match (self.0.take(), subject?) {
            (Some(looking), subject) if looking.subject == subject => looking,
            (_, subject) => {
                let (told, found) = watch::channel(None);
                let look = keep_looking(
                    context.client.clone(),
                    context.queue.clone(),
                    name.clone(),
                    subject.clone(),
                    told,
                );
                Looking {
                    subject,
                    found,
                    task: tokio::spawn(look),
                }
            }
        };
        let found = looking.found.borrow().clone();
        self.0 = Some(looking);
        found
    }
}

async fn keep_looking(
    client: Client,
    queue: Queue,
    name: Name,
    subject: Subject,
    told: watch::Sender<Option<Events>>,
) {
    let events: Api<Event> = Api::namespaced(client, &name.0);
    let selector = format!("regarding.uid={},type=Warning", subject.uid());
    let parameters = ListParams::default().fields(&selector).limit(EVENTS_MAX);
    let mut pause = match subject {
        Subject::DaemonSet { .. } => CREATION,
        Subject::Pod { .. } => START,
    };
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
        let before = told.borrow().clone().unwrap_or_default();
        let looked = match tokio::time::timeout(CALL_TIMEOUT, events.list(&parameters)).await {
            Ok(Ok(list)) => Events {
                cause: newest(&list.items, &subject),
            },
            Ok(Err(error)) => {
                tracing::debug!(%error, "events were not read: a cause may be missing");
                before
            }
            Err(_) => before,
        };
        told.send_replace(Some(looked));
        queue.push(name.clone());
    }
}

/// The newest event that gives a cause.
fn newest(events: &[Event], subject: &Subject) -> Option<String> {
    let matters = |event: &&Event| {
        let reason = event.reason.as_deref().unwrap_or_default();
        match subject {
            Subject::DaemonSet { .. } => reason == FAILED_CREATE,
            Subject::Pod { .. } => !IN_STATUS.contains(&reason),
        }
    };
    let newest = events
        .iter()
        .filter(matters)
        .max_by_key(|event| seen(event))?;
    let mut note = newest.note.as_deref()?;
    for prefix in PREFIXES {
        note = note.strip_prefix(prefix).unwrap_or(note);
    }
    Some(brief(note))
}

/// When the event happened last: each generation of recorders writes another field.
fn seen(event: &Event) -> Option<jiff::Timestamp> {
    let series = event
        .series
        .as_ref()
        .map(|series| series.last_observed_time.0);
    let last = event.deprecated_last_timestamp.as_ref().map(|time| time.0);
    let first = event.event_time.as_ref().map(|time| time.0);
    series.max(last).max(first)
}

#[cfg(test)]
mod tests;
