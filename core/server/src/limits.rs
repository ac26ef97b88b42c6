//! The limits that Python sets for the transport.

use std::time::Duration;

use pyo3::FromPyObject;

/// The attributes of `TransportLimits` in `_server.pyi`, which describes them.
#[derive(FromPyObject)]
pub struct Limits {
    pub max_streams: u32,
    pub max_message_bytes: u32,
    pub max_metadata_bytes: u32,
    pub max_pending_calls: usize,
    pub max_pending_bytes: usize,
    pub handshake_timeout: Duration,
    pub idle_timeout: Duration,
    pub max_age: Duration,
    pub grace: Duration,
    pub status_timeout: Duration,
    pub keepalive: Duration,
    pub keepalive_timeout: Duration,
    pub ping_interval: Duration,
    pub write_timeout: Duration,
}
