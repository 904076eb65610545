//! The routers of a cluster: what a user asks for, and how many run.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::agent::{AgentResources, any_object};

/// Proxies that send each HTTP request to the pod that owns its key.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[x_kube(validation = Rule::new("self.missingKey != 'Assign' || has(self.key.header) || \
    has(self.key.cookie)")
    .message("router.missingKey Assign needs key.header or key.cookie: only these can be handed \
              to the client in a response"))]
#[x_kube(validation = Rule::new("!has(self.cookie) || self.missingKey == 'Assign' && \
    has(self.key.cookie)")
    .message("router.cookie needs missingKey Assign and key.cookie, because routers set no cookie \
              otherwise; add them, or remove router.cookie"))]
#[x_kube(validation = Rule::new("!has(self.cookie) || !has(self.cookie.name) || \
    !has(self.key.cookie) || self.cookie.name != self.key.cookie")
    .message("router.cookie.name must differ from key.cookie; choose another name, or leave it \
              out if the application sets no cookie of that name"))]
#[x_kube(validation = Rule::new("!has(self.cookie) || !has(self.key.cookie) || \
    !(has(self.cookie.name) ? self.cookie.name : self.key.cookie).matches('^(?i)__host-') || \
    !has(self.cookie.domain) && (!has(self.cookie.path) || self.cookie.path == '/')")
    .message("browsers drop a cookie named __Host-... that has a domain, or a path other than /; \
              remove router.cookie.domain and path, or begin the name with __Secure-"))]
#[x_kube(validation = Rule::new("!has(self.cookie) || !has(self.key.cookie) || \
    !has(self.cookie.secure) || self.cookie.secure || !(has(self.cookie.name) ? self.cookie.name \
    : self.key.cookie).matches('^(?i)__(host|http|secure)-')")
    .message("browsers drop a cookie named __Host-..., __Http-... or __Secure-... that is not \
              Secure; remove router.cookie.secure, or choose a name without the prefix"))]
#[serde(rename_all = "camelCase")]
pub struct RouterSpec {
    /// Where a request has its key. Set exactly one field.
    pub key: RouterKey,

    /// AnyOwner sends a request without a key to any owner. Reject answers it with 400. Assign
    /// gives the client a key that leads back to the same pod: with `key.cookie` the router sets
    /// that cookie, and it puts a tag before an id that the pod returns in that header or cookie.
    #[serde(default)]
    pub missing_key: MissingKey,

    /// Name and attributes of the cookies that routers set with `missingKey: Assign` and
    /// `key.cookie`. The attributes of the application's own cookies stay as they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cookie: Option<RouterCookieSpec>,

    /// Auto sends gRPC to the owners by HTTP/2, and all else by HTTP/1.1. HTTP2 is for owners that
    /// speak only HTTP/2, and also tells Gateways to use it (`appProtocol: kubernetes.io/h2c`).
    /// Neither uses TLS.
    #[serde(default)]
    pub owner_protocol: OwnerProtocol,

    /// How long a running request may stay at the former owner after a planned move of its key, in
    /// seconds (1 to 86400; 300 if unset). Then the router ends it, so that a long poll or an
    /// endless response follows its key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 86400))]
    pub drain_seconds: Option<i32>,

    /// How long a terminating router keeps its WebSockets and other streams open, in seconds (5 to
    /// 86400). If unset, 300 with `balancing.keepSlotsInUse`, and otherwise 5. A router without
    /// clients ends sooner. Its grace period is 35 s longer than this time; a shorter one in
    /// `podOverrides` shortens this time. The drain of a node can take as long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 5, max = 86400))]
    pub keep_streams_seconds: Option<i32>,

    /// If true, routers write a line of JSON to stdout for each request: with slot, owner, times
    /// and the ids for tracing, and never with the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_log: Option<bool>,

    /// The routers' Service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<RouterServiceSpec>,

    /// Number of routers (1 to 1000). If unset, the Deployment starts with 2, and the operator
    /// leaves the number to a HorizontalPodAutoscaler or `kubectl scale`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1000))]
    pub replicas: Option<i32>,

    /// Resources of the router's container, which uses one core at most. Unset requests 100m CPU
    /// and 64Mi of memory, with a limit of 1Gi of memory. Replaced as a whole, never merged with
    /// these defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<AgentResources>,

    /// Merged over the routers' pod template by the rules of `agent.podOverrides`. The router's
    /// container is `router`. Variables that begin with `SLOTMESH_ROUTER_` may be set too, unless
    /// they come from this spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "any_object")]
    pub pod_overrides: Option<serde_json::Value>,
}

/// The cookies that routers set. They are always HttpOnly.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[x_kube(validation = Rule::new("!has(self.secure) || self.secure || \
    !(has(self.sameSite) && self.sameSite == 'None' || has(self.partitioned) && self.partitioned)")
    .message("browsers drop a cookie with sameSite None or partitioned that is not Secure; remove \
              router.cookie.secure, and serve the application by HTTPS"))]
#[serde(rename_all = "camelCase")]
pub struct RouterCookieSpec {
    /// Name of the routers' own cookie. Set it if `key.cookie` is a cookie of the application:
    /// routers then never set that one, and so cannot replace a login. If unset, they set the
    /// cookie in `key.cookie` for a visitor who lacks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    #[x_kube(validation = Rule::new(IS_TOKEN)
        .message("router.cookie.name must be the name of a cookie, such as route, \
                  without =, ; or spaces"))]
    pub name: Option<String>,

    /// The attribute Path (`/` if unset). It must cover every path that leads to these routers, as
    /// the browser sees it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    #[x_kube(validation = Rule::new("self.matches('^/[!-:<-~]*$')")
        .message("router.cookie.path must begin with /, such as /shop; percent-encode ;, spaces \
                  and what is not ASCII"))]
    pub path: Option<String>,

    /// The attribute Domain, with which subdomains share the cookie. If unset, only the host that
    /// has set the cookie gets it back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[.]?[-A-Za-z0-9]+([.][-A-Za-z0-9]+)*$')")
        .message("router.cookie.domain must be a DNS name, such as example.com, without scheme, \
                  port or *"))]
    pub domain: Option<String>,

    /// The attribute SameSite.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub same_site: Option<SameSite>,

    /// The attribute Secure. If unset, the cookie has it when the request came by HTTPS, and when
    /// browsers demand it: with `sameSite: None`, `partitioned`, or a name such as `__Host-route`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secure: Option<bool>,

    /// The attribute Partitioned. With it and `sameSite: None`, a frame gets its cookie also in
    /// browsers that block third-party cookies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitioned: Option<bool>,

    /// The attribute Max-Age, in seconds (1 to 34560000, which is the 400 days that browsers
    /// allow). Routers renew the cookie while its visitor is active. If unset, it lasts until the
    /// browser is closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 34_560_000))]
    pub max_age_seconds: Option<i32>,
}

/// The attribute SameSite. It says which requests from other sites carry a cookie; Lax if unset.
/// Choose None if the application runs in a frame of another site, or if another site posts a form
/// to it, as in a login by SAML.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum SameSite {
    /// No such request does.
    Strict,
    /// Those that follow a link.
    Lax,
    /// All.
    None,
}

/// The routers' Service.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct RouterServiceSpec {
    /// Annotations of the Service, for Ingress controllers that read their settings there, such as
    /// `cloud.google.com/backend-config`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// Where a request has its key.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[x_kube(validation = Rule::new("[has(self.header), has(self.query), has(self.cookie), \
    has(self.pathSegment), has(self.path) && self.path, has(self.host) && \
    self.host].exists_one(given, given)")
    .message("router.key needs exactly one of header: NAME, query: NAME, cookie: NAME, \
              pathSegment: NUMBER, path: true, host: true"))]
#[serde(rename_all = "camelCase")]
pub struct RouterKey {
    /// The value of this header, or of this gRPC metadata. The case of the name does not matter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    #[x_kube(
        validation = Rule::new(IS_TOKEN).message("router.key.header must be the name of a header, \
            such as x-room, without colon or spaces"),
        validation = Rule::new("!self.lowerAscii().startsWith('slotmesh-')")
            .message("router.key.header must not begin with Slotmesh-: routers drop such headers")
    )]
    pub header: Option<String>,

    /// The value of this query parameter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    #[x_kube(validation = Rule::new("self.matches('^[!-~]+$') && !self.matches('[?&=#]')")
        .message("router.key.query must be the name of a query parameter in ASCII, such as room, \
                  without ?, &, =, # or spaces"))]
    pub query: Option<String>,

    /// The value of this cookie.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    #[x_kube(validation = Rule::new(IS_TOKEN)
        .message("router.key.cookie must be the name of a cookie, such as session, \
                  without =, ; or spaces"))]
    pub cookie: Option<String>,

    /// This segment of the path, counted from 1 (at most 64): 2 is `lobby` in
    /// `/rooms/lobby/messages`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 64))]
    pub path_segment: Option<i32>,

    /// If true, the whole path, without the query.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<bool>,

    /// If true, the host that the request names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<bool>,
}

/// Names of headers and cookies are tokens (RFC 9110, section 5.6.2).
const IS_TOKEN: &str = r#"self.matches("^[-A-Za-z0-9!#$%&'*+.^_`|~]+$")"#;

/// What happens to a request without a key.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MissingKey {
    /// It goes to any owner.
    #[default]
    AnyOwner,
    /// It gets the status 400.
    Reject,
    /// The router chooses an owner, and the response carries a key that leads there.
    Assign,
}

/// How routers speak to the owners.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OwnerProtocol {
    /// gRPC by HTTP/2, all else by HTTP/1.1.
    #[default]
    Auto,
    /// HTTP/2 without TLS.
    #[serde(rename = "HTTP2")]
    Http2,
}

/// The routers of a cluster.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RouterStatus {
    /// Name of their Service, whose port is 80, and of their Deployment.
    pub service: String,
    /// Routers that the Deployment should have.
    pub desired_replicas: i32,
    /// Routers that have a map and take requests.
    pub available_replicas: i32,
}
