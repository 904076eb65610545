//! The limits on messages and connections. The defaults of hyper and h2 suit a server that browsers
//! talk to. On a router's connections the requests of many users travel together, so a limit that
//! ends a connection must be out of reach of ordinary clients. Limits that users may change are in
//! [`crate::config`].

use std::time::Duration;

/// Start line and headers of a request. With HTTP/1.1 also the most of a body that is buffered.
pub const REQUEST_HEAD_BYTES: usize = 64 << 10;
/// The same for a response. No Ingress passes as much by default.
pub const RESPONSE_HEAD_BYTES: usize = 128 << 10;
/// Headers of one HTTP/1.1 message.
pub const HEADERS: usize = 1000;
/// h2 ends the whole connection for a head far beyond this size. So it is the most that an Ingress
/// passes on, and the router itself refuses a single request beyond [`REQUEST_HEAD_BYTES`].
pub const HTTP2_HEAD_BYTES: u32 = 1 << 20;

/// How long a client may keep sending after its response has ended, and how long it may pause.
pub const LINGER_MAX: Duration = Duration::from_secs(30);
pub const LINGER_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The pause for a client that the router is too full for.
pub const LINGER_PAUSE_WHEN_FULL: Duration = Duration::from_millis(100);

/// What one HTTP/2 stream may send before the other end has taken it.
pub const STREAM_WINDOW: u32 = 128 << 10;
/// Enough for 4,096 uploads that wait for slow pods; more would stall the other streams of their
/// connection. h2 also lets the overhead of small unread frames grow to half of this window, and
/// ends the connection beyond that.
pub const CLIENT_CONNECTION_WINDOW: u32 = 512 << 20;
/// The most that HTTP/2 allows, so that slow readers of small messages do not reach h2's limit on
/// that overhead. The number of streams bounds the memory of a connection to a pod.
pub const POD_CONNECTION_WINDOW: u32 = (1 << 31) - 1;

/// Calls that a client may cancel before the router has looked at them, as when their deadlines
/// pass while the router is busy: in one burst, and then in each second. More are a flood
/// (CVE-2023-44487).
pub const EARLY_CANCELS: u32 = 10_000;
pub const EARLY_CANCELS_A_SECOND: u32 = 500;
/// Malformed and refused streams in the whole life of a client's connection, which for an Ingress
/// can be months. More are a flood (CVE-2025-8671).
pub const STREAM_ERRORS: usize = 100_000;
