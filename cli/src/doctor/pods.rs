//! What keeps a pod from being ready, in the words of Kubernetes. The operator reports this for
//! agents, but only while it works, and not for its own pods.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};
use kube::ResourceExt;

/// A pod that runs for so long and is not ready has a problem.
pub const START_SECONDS: i64 = 30;
/// Reasons for which a container waits while all is well.
const STARTING: [&str; 2] = ["ContainerCreating", "PodInitializing"];

/// A pod that is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodProblem {
    /// The cause; `None` if Kubernetes finds nothing wrong.
    pub cause: Option<String>,
    /// The command that shows more.
    pub next: String,
    /// Whether it may just be starting.
    pub is_young: bool,
}

/// Whether the pod is ready.
#[must_use]
pub fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.iter().flat_map(|status| &status.conditions);
    let mut conditions = conditions.flatten();
    conditions.any(|it| it.type_ == "Ready" && it.status == "True")
}

/// Whether the pod has ended for good.
#[must_use]
pub fn is_finished(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|it| it.phase.as_deref());
    matches!(phase, Some("Failed" | "Succeeded"))
}

/// What keeps a pod from being ready.
#[must_use]
pub fn diagnose(pod: &Pod, now: Timestamp) -> PodProblem {
    let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
    let status = pod.status.clone().unwrap_or_default();
    let (cause, command) = cause(&status);
    let next = match command {
        Command::Describe => format!("kubectl -n {namespace} describe pod {name}"),
        Command::Logs => format!("kubectl -n {namespace} logs {name}"),
        Command::PreviousLogs => format!("kubectl -n {namespace} logs {name} --previous"),
    };
    let created = pod.creation_timestamp();
    let age = created.map_or(i64::MAX, |created| now.duration_since(created.0).as_secs());
    PodProblem {
        is_young: cause.is_none() && age < START_SECONDS,
        cause,
        next,
    }
}

enum Command {
    Describe,
    Logs,
    PreviousLogs,
}

fn cause(status: &PodStatus) -> (Option<String>, Command) {
    let mut conditions = status.conditions.iter().flatten();
    let unscheduled = conditions.find(|it| it.type_ == "PodScheduled" && it.status == "False");
    if let Some(condition) = unscheduled {
        let cause = join_parts(condition.reason.as_deref(), condition.message.as_deref());
        return (cause, Command::Describe);
    }
    if let Some(phase @ ("Failed" | "Succeeded")) = status.phase.as_deref() {
        let cause = join_parts(
            status.reason.as_deref().or(Some(phase)),
            status.message.as_deref(),
        );
        return (cause, Command::Describe);
    }
    let first = status.init_container_statuses.iter().flatten();
    let mut containers = first.chain(status.container_statuses.iter().flatten());
    if let Some(found) = containers.find_map(waiting) {
        return found;
    }
    match status.phase.as_deref() {
        Some("Running") => (None, Command::Logs),
        _ => (None, Command::Describe),
    }
}

fn waiting(container: &ContainerStatus) -> Option<(Option<String>, Command)> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let reason = waiting.reason.as_deref().unwrap_or_default();
    if reason.is_empty() || STARTING.contains(&reason) {
        return None;
    }
    let last = container.last_state.as_ref();
    let ended = last.and_then(|state| state.terminated.as_ref());
    Some(match ended {
        Some(ended) => {
            let why = ended.reason.as_deref().unwrap_or("Error");
            let why = format!("it ended with exit code {} ({why})", ended.exit_code);
            (join_parts(Some(reason), Some(&why)), Command::PreviousLogs)
        }
        None => (
            join_parts(Some(reason), waiting.message.as_deref()),
            Command::Describe,
        ),
    })
}

fn join_parts(reason: Option<&str>, message: Option<&str>) -> Option<String> {
    let parts = [reason, message].into_iter().flatten();
    let parts: Vec<&str> = parts.filter(|part| !part.is_empty()).collect();
    (!parts.is_empty()).then(|| parts.join(": "))
}
