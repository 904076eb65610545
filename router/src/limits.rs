//! Sizes that hold towards clients and owners alike. Limits that users may change are in
//! [`crate::config`].

/// Start line and headers of one message. With HTTP/1.1 also the most of a body that is buffered.
pub const HEAD_BYTES: u32 = 64 << 10;
/// What one HTTP/2 stream may send before the other end has taken it.
pub const STREAM_WINDOW: u32 = 128 << 10;
/// Far more than [`STREAM_WINDOW`], so that streams which wait or are read slowly do not stall the
/// others on their connection.
pub const CONNECTION_WINDOW: u32 = 64 << 20;
