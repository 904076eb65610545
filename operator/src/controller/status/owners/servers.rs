//! Valkey servers that do not follow the map: what the agents on their nodes say about them, and
//! what to do.

use std::mem::discriminant;

use slotmesh_api::conditions::reasons;
use slotmesh_api::{GossipCluster, SecretKeyRef};
use slotmesh_mesh::load::ServerProblem;

use super::{Problem, place, some};

/// The gravest problem, with all the pods that have it.
pub(super) fn not_following(
    cluster: &GossipCluster,
    problems: &[(String, ServerProblem)],
) -> Option<Problem> {
    // Missing slots are a consequence of the other problems, so they are named last.
    let (pod, gravest) = problems
        .iter()
        .min_by_key(|(_, problem)| (*problem == ServerProblem::Differs, problem))?;
    let pods = problems
        .iter()
        .filter(|(_, problem)| discriminant(problem) == discriminant(gravest));
    let pods: Vec<&str> = pods.map(|(pod, _)| pod.as_str()).collect();
    let message = format!(
        "the servers in {} do not follow the slots: {}",
        some(&pods),
        why(cluster, gravest, pod)
    );
    Some((reasons::SERVERS_NOT_FOLLOWING, message))
}

pub(in crate::controller::status) fn why(
    cluster: &GossipCluster,
    problem: &ServerProblem,
    pod: &str,
) -> String {
    let (namespace, name) = place(cluster);
    let valkey = cluster
        .spec
        .owners
        .as_ref()
        .and_then(|it| it.valkey.as_ref());
    let password = valkey.and_then(|it| it.password_secret_ref.as_ref());
    let ca = valkey
        .and_then(|it| it.tls.as_ref())
        .map(|tls| &tls.ca_secret_ref);
    let missing = |secret: Option<&SecretKeyRef>| match secret {
        Some(SecretKeyRef { name, key }) => format!(
            "the Secret {name} or its key {key} is missing or holds nothing of that kind; make it: \
             kubectl -n {namespace} create secret generic {name} --from-file={key}=FILE"
        ),
        None => "their Secret is missing".to_owned(),
    };
    match problem {
        ServerProblem::PasswordMissing => missing(password),
        ServerProblem::CaMissing => missing(ca),
        ServerProblem::PasswordRefused => format!(
            "they refuse the agents' user or password; compare owners.valkey with the users of the \
             server: kubectl -n {namespace} edit gossip {name}"
        ),
        ServerProblem::CommandRefused => {
            "the agents' user lacks a command; docs/valkey.md lists those that it needs".to_owned()
        }
        ServerProblem::TlsFailed => format!(
            "TLS fails; owners.valkey.tls needs the authority that signed their certificates, and \
             the servers need tls-auth-clients no or optional; the agent on that node logs more at \
             agent level debug: kubectl -n {namespace} edit gossip {name}"
        ),
        ServerProblem::TlsRefused(cause) => format!("TLS to {pod} fails: {cause}"),
        ServerProblem::OfAnotherCluster => format!(
            "they are in a cluster with servers that owners.selector does not select, so agents \
             leave them alone; see with whom, then delete the pod: kubectl -n {namespace} exec \
             {pod} -- valkey-cli cluster nodes"
        ),
        ServerProblem::MoveFailed(cause) => format!(
            "{pod} cannot move keys {cause}; unless that changes, a cache moves the slots without \
             their keys, and with replicas or disks they stay; docs/valkey.md says what moves need"
        ),
        ServerProblem::NotInClusterMode => {
            "they are no cluster; start them with cluster-enabled yes".to_owned()
        }
        ServerProblem::Replica => format!(
            "they were made replicas by hand; set owners.primaries to have replicas, or make each \
             a primary: kubectl -n {namespace} exec {pod} -- valkey-cli cluster reset"
        ),
        ServerProblem::Unreachable => format!(
            "they do not answer the agents of their nodes; look at one: kubectl -n {namespace} \
             logs {pod}"
        ),
        ServerProblem::FailsOverItself => "they would elect primaries of their own; start them \
            with cluster-replica-no-failover yes"
            .to_owned(),
        ServerProblem::TooOldForReplicas => format!(
            "replicas need Valkey 9 or later; upgrade the servers, or remove owners.primaries: \
             kubectl -n {namespace} edit gossip {name}"
        ),
        ServerProblem::ReplicationFailed(cause) => format!(
            "{pod} cannot copy its primary or take over from it ({cause}); docs/replicas.md says \
             what replicas need; next: kubectl -n {namespace} logs {pod}"
        ),
        ServerProblem::AwaitsKeys(cause) => format!(
            "{pod} does not take some slots, because their keys are on {cause}, which is \
             away; it waits for owners.holdSeconds, and 0 gives these keys up now; next: \
             kubectl -n {namespace} describe pod {cause}"
        ),
        ServerProblem::AwaitsDisk { server: cause, .. }
        | ServerProblem::AwaitsAnswer(cause)
        | ServerProblem::SourceWithoutAgent(cause)
        | ServerProblem::ConflictingKeys(cause) => format!("{pod} waits for {cause}"),
        ServerProblem::Differs => format!(
            "they have lacked slots for a while; look at one: kubectl -n {namespace} exec {pod} -- \
             valkey-cli cluster nodes"
        ),
    }
}
