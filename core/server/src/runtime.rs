//! The server's thread, which starts connections and routes Python's commands to their calls.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use http::HeaderMap;
use pyo3::FromPyObject;
use rustls::ServerConfig;
use tokio::sync::{mpsc, watch};
use tokio::task::{spawn_local, LocalSet};

use crate::connection;
use crate::mailbox::Mailbox;
use crate::protocol::Status;

pub type CallId = u64;
pub type ConnectionId = u64;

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
    pub keepalive: Duration,
    pub keepalive_timeout: Duration,
    pub ping_interval: Duration,
    pub write_timeout: Duration,
}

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

pub enum Command {
    Adopt(TcpStream, Arc<str>, Arc<ServerConfig>),
    Call(CallId, CallCommand),
    /// Asks all clients to disconnect once their calls have ended.
    Drain,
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

    fn deliver(&self, call: CallId, command: CallCommand) {
        if let Some(inbox) = self.inboxes.borrow_mut().get_mut(&call) {
            inbox.commands.push(command);
            if let Some(waker) = inbox.waker.take() {
                waker.wake();
            }
        }
    }
}

pub type Commands = mpsc::UnboundedSender<Vec<Command>>;

/// Starts the thread. Once the sender is dropped, the thread closes all connections and ends.
pub fn start(limits: Limits, mailbox: Arc<Mailbox>) -> io::Result<(Commands, JoinHandle<()>)> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_io().enable_time().build()?;
    let (sender, receiver) = mpsc::unbounded_channel();
    let thread = thread::Builder::new().name("client port".into());
    let thread = thread.spawn(move || {
        let shared = Rc::new(Shared {
            limits,
            mailbox,
            inboxes: RefCell::default(),
            last_call: Cell::default(),
        });
        LocalSet::new().block_on(&runtime, route(receiver, shared));
    })?;
    Ok((sender, thread))
}

async fn route(mut batches: mpsc::UnboundedReceiver<Vec<Command>>, shared: Rc<Shared>) {
    let (drain, draining) = watch::channel(false);
    let mut last_connection = 0;
    while let Some(batch) = batches.recv().await {
        for command in batch {
            match command {
                Command::Adopt(socket, peer, tls) => {
                    last_connection += 1;
                    let (shared, draining) = (Rc::clone(&shared), draining.clone());
                    spawn_local(connection::serve(
                        last_connection,
                        socket,
                        peer,
                        tls,
                        shared,
                        draining,
                    ));
                }
                Command::Call(call, command) => shared.deliver(call, command),
                Command::Drain => drop(drain.send_replace(true)),
            }
        }
    }
}
