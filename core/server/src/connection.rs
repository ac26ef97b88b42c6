//! One client connection, from its handshakes to its end.
//!
//! A connection gets a GOAWAY when it is idle, when it is old, or when the server drains. It closes
//! once its calls have ended, or after the grace period. A silent client gets a ping, and is
//! disconnected if it stays silent.

use std::cell::{Cell, RefCell};
use std::future::{poll_fn, Future};
use std::pin::{pin, Pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use h2::server::Builder;
use h2::Ping;
use rustls::ServerConfig;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout_at, Instant};
use tokio_rustls::TlsAcceptor;

use crate::call;
use crate::mailbox::Event;
use crate::runtime::{CallId, ConnectionId, Limits, Shared};
use crate::socket::Socket;

/// How much of a response `h2` takes from its call before the socket has accepted it.
const SEND_BUFFER_BYTES: usize = 64 * 1024;
/// The overhead of small DATA frames that `h2` buffers. Calls take them after each turn of reading.
const SMALL_FRAME_BUDGET_BYTES: usize = 4 * 1024 * 1024;
/// Calls that a client may cancel within one turn of reading.
const MAX_CANCELLED_AT_ONCE: usize = 1024;
/// Frames for forgotten calls and other stream errors in a connection's life. An overload causes
/// many of them. There must be a limit, because each queues a reset that the client may not read.
const MAX_STREAM_ERRORS: usize = 16_384;
/// `h2` rejects larger headers without a gRPC status, so its limit is this multiple of ours.
const HEADER_LIMIT_FACTOR: u32 = 4;
/// Connections end at this many ages, 1 % apart, so that their clients do not return together.
const AGE_STEPS: u64 = 10;

type Http2<'a> = h2::server::Connection<&'a mut Socket, Bytes>;

/// What a connection shares with its socket and its calls.
pub struct Connection {
    pub id: ConnectionId,
    pub peer: Arc<str>,
    pub shared: Rc<Shared>,
    pub last_read: Cell<Instant>,
    /// Bytes read since the connection's task last yielded.
    pub turn_bytes: Cell<usize>,
    pub is_write_blocked: Cell<bool>,
    pub open_calls: Cell<usize>,
    pub last_call_end: Cell<Instant>,
    /// Ended calls whose responses have not reached the socket, each with its refusal.
    pub unflushed: RefCell<Vec<(CallId, u8)>>,
}

impl Connection {
    fn report_flushed(&self) {
        let calls = self.unflushed.take().into_iter();
        let events = calls.map(|(call, refusal)| (call, Event::Closed(refusal)));
        self.shared.mailbox.post(events);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.report_flushed();
        self.shared.mailbox.post([(self.id, Event::Disconnected)]);
    }
}

pub async fn serve(
    id: ConnectionId,
    socket: std::net::TcpStream,
    peer: Arc<str>,
    tls: Arc<ServerConfig>,
    shared: Rc<Shared>,
    mut draining: watch::Receiver<bool>,
) {
    let now = Instant::now();
    let deadline = now + shared.limits.handshake_timeout;
    let connection = Rc::new(Connection {
        id,
        peer,
        shared,
        last_read: Cell::new(now),
        turn_bytes: Cell::new(0),
        is_write_blocked: Cell::new(false),
        open_calls: Cell::new(0),
        last_call_end: Cell::new(now),
        unflushed: RefCell::default(),
    });
    let mut drain = pin!(async move { drop(draining.wait_for(|&is_set| is_set).await) });
    let Ok(socket) = TcpStream::from_std(socket) else {
        return;
    };
    let accept = TlsAcceptor::from(tls).accept(socket);
    let Some(stream) = handshake(accept, deadline, drain.as_mut()).await else {
        return;
    };
    let mut socket = Socket::new(stream, Rc::clone(&connection));
    let preface = builder(&connection.shared.limits).handshake(&mut socket);
    if let Some(http2) = handshake(preface, deadline, drain.as_mut()).await {
        accept_calls(http2, &connection, drain).await;
    }
    connection.report_flushed();
    socket.close().await;
}

/// Returns a handshake's result, or `None` if it fails, is late, or the server drains.
async fn handshake<T, E>(
    work: impl Future<Output = Result<T, E>>,
    deadline: Instant,
    mut drain: Pin<&mut impl Future>,
) -> Option<T> {
    let mut work = Box::pin(timeout_at(deadline, work));
    poll_fn(|cx| match drain.as_mut().poll(cx) {
        Poll::Ready(_) => Poll::Ready(None),
        Poll::Pending => work.as_mut().poll(cx).map(|result| result.ok()?.ok()),
    })
    .await
}

fn builder(limits: &Limits) -> Builder {
    let window = call::window_bytes(limits);
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(limits.max_streams)
        .initial_window_size(window)
        // Room for every stream's window, so that an unread stream never blocks another.
        .initial_connection_window_size(window.saturating_mul(limits.max_streams).min(1 << 30))
        .max_header_list_size(limits.max_metadata_bytes * HEADER_LIMIT_FACTOR)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        .data_frame_budget(SMALL_FRAME_BUDGET_BYTES)
        .max_pending_accept_reset_streams(MAX_CANCELLED_AT_ONCE)
        .max_local_error_reset_streams(Some(MAX_STREAM_ERRORS));
    builder
}

async fn accept_calls(
    mut http2: Http2<'_>,
    connection: &Rc<Connection>,
    mut drain: Pin<&mut impl Future>,
) {
    let mut pings = http2.ping_pong();
    let mut timers = Timers::new(connection);
    let mut timer = pin!(sleep(std::time::Duration::ZERO));
    poll_fn(|cx| {
        connection.turn_bytes.set(0);
        if timers.close_at.is_none() && drain.as_mut().poll(cx).is_ready() {
            timers.begin_grace(connection);
            http2.graceful_shutdown();
        }
        while timer.as_mut().poll(cx).is_ready() {
            match timers.next_action(connection) {
                Action::WaitUntil(time) => timer.as_mut().reset(time),
                Action::GoAway => http2.graceful_shutdown(),
                Action::Close => return Poll::Ready(()),
                Action::Ping => {
                    if let Some(pings) = &mut pings {
                        let _ = pings.poll_pong(cx); // makes way for the next ping
                        let _ = pings.send_ping(Ping::opaque());
                    }
                }
            }
        }
        while let Poll::Ready(accepted) = http2.poll_accept(cx) {
            let Some(Ok((request, respond))) = accepted else {
                return Poll::Ready(());
            };
            connection.shared.mailbox.count_call(connection.id);
            spawn_local(call::serve(request, respond, Rc::clone(connection)));
        }
        if !connection.is_write_blocked.get() {
            connection.report_flushed();
        }
        Poll::Pending
    })
    .await;
}

enum Action {
    WaitUntil(Instant),
    Ping,
    GoAway,
    Close,
}

struct Timers {
    old_at: Instant,
    /// The end of the grace period, once a GOAWAY was sent.
    close_at: Option<Instant>,
    pinged_at: Option<Instant>,
}

impl Timers {
    fn new(connection: &Connection) -> Self {
        let percent = 100 - (connection.id % AGE_STEPS) as u32;
        Self {
            old_at: Instant::now() + connection.shared.limits.max_age * percent / 100,
            close_at: None,
            pinged_at: None,
        }
    }

    fn begin_grace(&mut self, connection: &Connection) {
        self.close_at = Some(Instant::now() + connection.shared.limits.grace);
    }

    fn next_action(&mut self, connection: &Connection) -> Action {
        let (limits, now) = (&connection.shared.limits, Instant::now());
        let last_read = connection.last_read.get();
        self.pinged_at = self.pinged_at.filter(|&pinged_at| last_read <= pinged_at);
        let silent_at = match self.pinged_at {
            Some(pinged_at) => pinged_at + limits.keepalive_timeout,
            None => last_read + limits.keepalive,
        };
        let idle_since = match connection.open_calls.get() {
            0 => connection.last_call_end.get(),
            _ => now,
        };
        let go_away_at = self.old_at.min(idle_since + limits.idle_timeout);
        let end_at = self.close_at.unwrap_or(go_away_at);
        if now >= silent_at && self.pinged_at.is_none() {
            self.pinged_at = Some(now);
            Action::Ping
        } else if now >= silent_at || (now >= end_at && self.close_at.is_some()) {
            Action::Close
        } else if now >= end_at {
            self.begin_grace(connection);
            Action::GoAway
        } else {
            Action::WaitUntil(silent_at.min(end_at))
        }
    }
}
