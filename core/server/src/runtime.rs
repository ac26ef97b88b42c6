//! The server's thread, which starts connections and routes Python's commands to their calls.

use std::io;
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use rustls::ServerConfig;
use tokio::sync::{mpsc, watch};
use tokio::task::{spawn_local, LocalSet};

use crate::connection;
use crate::limits::Limits;
use crate::mailbox::{CallId, Mailbox};
use crate::state::{CallCommand, Connection, Phase, Shared};

pub enum Command {
    /// The stream may be a Unix socket, because it is only read, written and shut down.
    Adopt(TcpStream, Arc<str>, Arc<ServerConfig>),
    Call(CallId, CallCommand),
    /// Moves all connections to a later phase.
    Enter(Phase),
}

pub type Commands = mpsc::UnboundedSender<Vec<Command>>;

/// Starts the thread. Once the sender is dropped, the thread closes all connections and ends.
pub fn start(limits: Limits, mailbox: Arc<Mailbox>) -> io::Result<(Commands, JoinHandle<()>)> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_io().enable_time().build()?;
    let (sender, receiver) = mpsc::unbounded_channel();
    let thread = thread::Builder::new().name("client port".into());
    let thread = thread.spawn(move || {
        let shared = Rc::new(Shared::new(limits, mailbox));
        LocalSet::new().block_on(&runtime, route(receiver, shared));
    })?;
    Ok((sender, thread))
}

async fn route(mut batches: mpsc::UnboundedReceiver<Vec<Command>>, shared: Rc<Shared>) {
    let server_phase = watch::Sender::new(Phase::Serving);
    let mut last_connection = 0;
    while let Some(batch) = batches.recv().await {
        for command in batch {
            match command {
                Command::Adopt(socket, peer, tls) => {
                    last_connection += 1;
                    let state = Connection::new(last_connection, peer, Rc::clone(&shared));
                    let phases = server_phase.subscribe();
                    spawn_local(connection::serve(Rc::new(state), socket, tls, phases));
                }
                Command::Call(call, command) => shared.wake(call, Some(command)),
                Command::Enter(phase) => _ = server_phase.send_replace(phase),
            }
        }
    }
}
