//! The reading end of `GET /v1/map?watch=true`, shared by the router and by agents that follow
//! other cells.
//!
//! [`request`] sends the request, and serves the operator too. [`reader`] turns the response into
//! lines. [`claims`] decides, without I/O, which map has a slot when the maps of several cells name
//! it. The clients in `clients/` depend on nothing here; `clients/conformance` checks that they and
//! the router behave alike.

pub mod claims;
pub mod reader;
pub mod reason;
pub mod request;
pub mod text;
