//! The state that the tasks on the server's thread share.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};

use http::HeaderMap;
use tokio::time::Instant;

use crate::limits::Limits;
use crate::mailbox::{CallId, ConnectionId, Event, Mailbox};
use crate::protocol::Status;

/// A part of a response. The parts of one call are sent in order.
pub enum Output {
    Headers(HeaderMap),
    /// A framed message of a stream, which the client must read in time.
    Streamed {
        message: Vec<u8>,
        confirm: bool,
    },
    /// The framed message of a unary response.
    Unary(Vec<u8>),
    Status(Status),
}

pub enum CallCommand {
    /// Asks for the next messages, or the end of the input.
    Read,
    DiscardInput,
    Send(Output),
}

#[derive(Default)]
struct Inbox {
    commands: Vec<CallCommand>,
    waker: Option<Waker>,
}

/// What all connections and calls share. It stays on the server's thread.
pub struct Shared {
    pub limits: Limits,
    pub mailbox: Arc<Mailbox>,
    inboxes: RefCell<HashMap<CallId, Inbox>>,
    last_call: Cell<CallId>,
}

impl Shared {
    pub fn new(limits: Limits, mailbox: Arc<Mailbox>) -> Self {
        Self {
            limits,
            mailbox,
            inboxes: RefCell::default(),
            last_call: Cell::default(),
        }
    }

    pub fn next_call_id(&self) -> CallId {
        self.last_call.set(self.last_call.get() + 1);
        self.last_call.get()
    }

    /// Returns a call's new commands, and wakes its task when there are more.
    pub fn take_commands(&self, call: CallId, cx: &Context<'_>) -> Vec<CallCommand> {
        let mut inboxes = self.inboxes.borrow_mut();
        let inbox = inboxes.entry(call).or_default();
        inbox.waker = Some(cx.waker().clone());
        std::mem::take(&mut inbox.commands)
    }

    /// Discards a call's commands from now on.
    pub fn forget(&self, call: CallId) {
        self.inboxes.borrow_mut().remove(&call);
    }

    /// Wakes a call's task, with a new command if there is one.
    pub fn wake(&self, call: CallId, command: Option<CallCommand>) {
        if let Some(inbox) = self.inboxes.borrow_mut().get_mut(&call) {
            inbox.commands.extend(command);
            if let Some(waker) = inbox.waker.take() {
                waker.wake();
            }
        }
    }
}

/// How far a connection, or the whole server, is in closing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Serving,
    /// The client has got a GOAWAY, and its calls may finish.
    Draining,
    /// Each call ends with UNAVAILABLE, after the message that it is sending.
    EndingCalls,
}

/// What a connection shares with its socket and its calls.
pub struct Connection {
    pub id: ConnectionId,
    pub peer: Arc<str>,
    pub shared: Rc<Shared>,
    pub last_read: Cell<Instant>,
    /// Bytes read since the connection's task last yielded.
    pub turn_bytes: Cell<usize>,
    pub is_write_blocked: Cell<bool>,
    pub phase: Cell<Phase>,
    pub open_calls: RefCell<HashSet<CallId>>,
    pub last_call_end: Cell<Instant>,
    /// Ended calls whose responses have not reached the socket, each with its refusal.
    pub unflushed: RefCell<Vec<(CallId, u8)>>,
}

impl Connection {
    pub fn new(id: ConnectionId, peer: Arc<str>, shared: Rc<Shared>) -> Self {
        let now = Instant::now();
        Self {
            id,
            peer,
            shared,
            last_read: Cell::new(now),
            turn_bytes: Cell::new(0),
            is_write_blocked: Cell::new(false),
            phase: Cell::new(Phase::Serving),
            open_calls: RefCell::default(),
            last_call_end: Cell::new(now),
            unflushed: RefCell::default(),
        }
    }

    pub fn has_calls(&self) -> bool {
        !self.open_calls.borrow().is_empty()
    }

    pub fn report_flushed(&self) {
        let calls = self.unflushed.take().into_iter();
        let events = calls.map(|(call, refusal)| (call, Event::Closed(refusal)));
        self.shared.mailbox.post(events);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.report_flushed();
        let event = Event::Disconnected(Arc::clone(&self.peer));
        self.shared.mailbox.post([(self.id, event)]);
    }
}
