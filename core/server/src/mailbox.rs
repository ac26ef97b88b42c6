//! Events on their way to the event loop.
//!
//! Python applies its quotas only once it has taken a call. Until then, the mailbox bounds what
//! clients can pile up: a connection with too many waiting calls or bytes is not read, and no
//! connection is read while the mailbox is full. No call is refused because of another client.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use http::request::Parts;
use parking_lot::Mutex;

use crate::limits::Limits;
use crate::protocol::{Message, Status};

pub type CallId = u64;
pub type ConnectionId = u64;

pub enum Event {
    /// A call began. It has the client's address, and the request's head.
    Opened(Arc<str>, Box<Parts>),
    Message(Message),
    /// There are no more messages. It has a status if that is because the next one is invalid.
    EndOfInput(Option<Box<Status>>),
    /// A write that asked for confirmation is complete.
    Written,
    /// The call is over. It has the status code if the transport itself refused the call, or 0.
    Closed(u8),
    /// A connection has closed. It has the client's address, and its number replaces the call's.
    Disconnected(Arc<str>),
}

/// What a connection has posted and read since Python last emptied the mailbox.
#[derive(Default)]
struct Backlog {
    calls: usize,
    read_bytes: usize,
}

#[derive(Default)]
struct State {
    events: Vec<(CallId, Event)>,
    calls: usize,
    backlogs: HashMap<ConnectionId, Backlog>,
    paused: HashMap<ConnectionId, Waker>,
}

pub struct Mailbox {
    state: Mutex<State>,
    /// A byte is written to `bell` for the first event of a batch, which makes `listener` readable.
    bell: UnixStream,
    listener: UnixStream,
}

impl Mailbox {
    pub fn new() -> io::Result<Self> {
        let (bell, listener) = UnixStream::pair()?;
        bell.set_nonblocking(true)?;
        listener.set_nonblocking(true)?;
        Ok(Self {
            state: Mutex::default(),
            bell,
            listener,
        })
    }

    pub fn descriptor(&self) -> RawFd {
        self.listener.as_raw_fd()
    }

    /// Posts events, which Python will take in one batch.
    pub fn post(&self, events: impl IntoIterator<Item = (CallId, Event)>) {
        let mut state = self.state.lock();
        let was_empty = state.events.is_empty();
        state.events.extend(events);
        let is_first = was_empty && !state.events.is_empty();
        drop(state);
        if is_first {
            let _ = (&self.bell).write(&[0]); // a full socket is readable already
        }
    }

    /// Counts a new call. Post an event for it afterwards, so that Python resets the count.
    pub fn count_call(&self, connection: ConnectionId) {
        let mut state = self.state.lock();
        state.calls += 1;
        state.backlogs.entry(connection).or_default().calls += 1;
    }

    /// Keeps counting a connection's bytes, even if Python has emptied the mailbox since
    /// `count_call`.
    pub fn keep_counting(&self, connection: ConnectionId) {
        self.state.lock().backlogs.entry(connection).or_default();
    }

    /// Counts `read_bytes` more for a connection, and returns whether it may read on.
    pub fn poll_room(
        &self,
        cx: &Context<'_>,
        connection: ConnectionId,
        read_bytes: usize,
        limits: &Limits,
    ) -> Poll<()> {
        let mut state = self.state.lock();
        let is_ahead = state.backlogs.get_mut(&connection).is_some_and(|backlog| {
            backlog.read_bytes += read_bytes;
            backlog.calls > limits.max_streams as usize
                || backlog.read_bytes > limits.max_pending_bytes
        });
        if is_ahead || state.calls >= limits.max_pending_calls {
            state.paused.insert(connection, cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Removes and returns all events, and resumes the paused connections.
    pub fn take(&self) -> Vec<(CallId, Event)> {
        let _ = (&self.listener).read(&mut [0; 64]); // first, so that no later event is missed
        let state = std::mem::take(&mut *self.state.lock());
        state.paused.into_values().for_each(Waker::wake);
        state.events
    }
}
