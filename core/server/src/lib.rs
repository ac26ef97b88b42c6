//! The gRPC transport of a node's client port: TLS, HTTP/2 and message framing, on one thread.
//!
//! It moves bytes, and knows nothing of the ledger. Python accepts each connection and hands it
//! over. The thread posts *events* (a call began, a message arrived) to a mailbox, which the event
//! loop empties in batches. Python responds with batches of *commands*. The thread never takes the
//! GIL.
//!
//! Each file imports only those below it:
//!
//! | file | contents |
//! |---|---|
//! | `python` | the Python classes, documented in `_server.pyi` |
//! | `runtime` | the thread, which routes commands to calls |
//! | `connection` | one connection: handshakes, keepalive, idle time, age and shutdown |
//! | `socket` | the byte stream below HTTP/2: fair reading and the limit on pings |
//! | `call` | one call: flow control in both directions, deadline and cancellation |
//! | `state` | what the thread's tasks share |
//! | `mailbox` | events on their way to Python, and backpressure while Python is busy |
//! | `limits` | the limits that Python sets |
//! | `protocol` | gRPC's headers, statuses and message framing |
//!
//! Invariants:
//!
//! 1. Every call that Python learns of ends with exactly one `Closed` event.
//! 2. A call buffers at most one flow control window, which holds one message of the maximum size.
//!    The window reopens only when Python asks for more.
//! 3. A response stays with its call until the client's window and the socket take it. Python's
//!    quota on open calls therefore also bounds unread responses.
//!
//! Source: <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.

mod call;
mod connection;
mod limits;
mod mailbox;
mod protocol;
mod python;
mod runtime;
mod socket;
mod state;

pub use python::register;
