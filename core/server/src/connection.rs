//! One client connection, from its handshakes to its end.
//!
//! A connection gets a GOAWAY when it is idle, when it is old, or when the server drains. It closes
//! once its calls have ended. After the grace period, they are ended with UNAVAILABLE. A silent
//! client gets a ping, and is disconnected if it stays silent.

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
use crate::limits::Limits;
use crate::socket::Socket;
use crate::state::{Connection, Phase};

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

pub async fn serve(
    connection: Rc<Connection>,
    socket: std::net::TcpStream,
    tls: Arc<ServerConfig>,
    server_phase: watch::Receiver<Phase>,
) {
    let deadline = Instant::now() + connection.shared.limits.handshake_timeout;
    let mut drain = pin!(reached(server_phase.clone(), Phase::Draining));
    let end_calls = pin!(reached(server_phase, Phase::EndingCalls));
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
        accept_calls(http2, &connection, drain, end_calls).await;
    }
    connection.report_flushed();
    socket.close().await;
}

async fn reached(mut server_phase: watch::Receiver<Phase>, wanted: Phase) {
    drop(server_phase.wait_for(|&phase| phase >= wanted).await);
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
    mut end_calls: Pin<&mut impl Future>,
) {
    let mut pings = http2.ping_pong();
    let mut timers = Timers::new(connection);
    let mut timer = pin!(sleep(std::time::Duration::ZERO));
    poll_fn(|cx| {
        connection.turn_bytes.set(0);
        let phase = &connection.phase;
        if phase.get() == Phase::Serving && drain.as_mut().poll(cx).is_ready() {
            timers.begin_grace(connection);
            http2.graceful_shutdown();
        }
        if phase.get() == Phase::Draining && end_calls.as_mut().poll(cx).is_ready() {
            timer.as_mut().reset(timers.end_calls(connection));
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
            let id = connection.shared.next_call_id();
            connection.open_calls.borrow_mut().insert(id);
            spawn_local(call::serve(id, request, respond, Rc::clone(connection)));
        }
        if !connection.is_write_blocked.get() {
            connection.report_flushed();
            if phase.get() == Phase::EndingCalls && !connection.has_calls() {
                return Poll::Ready(());
            }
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
    /// When the connection's current phase ends at the latest.
    phase_end: Instant,
    pinged_at: Option<Instant>,
}

impl Timers {
    fn new(connection: &Connection) -> Self {
        let percent = 100 - (connection.id % AGE_STEPS) as u32;
        Self {
            phase_end: Instant::now() + connection.shared.limits.max_age * percent / 100,
            pinged_at: None,
        }
    }

    fn begin_grace(&mut self, connection: &Connection) {
        connection.phase.set(Phase::Draining);
        self.phase_end = Instant::now() + connection.shared.limits.grace;
    }

    /// Makes the open calls send their status, and returns when to close regardless.
    fn end_calls(&mut self, connection: &Connection) -> Instant {
        connection.phase.set(Phase::EndingCalls);
        for &call in connection.open_calls.borrow().iter() {
            connection.shared.wake(call, None);
        }
        self.phase_end = Instant::now() + connection.shared.limits.status_timeout;
        self.phase_end
    }

    fn next_action(&mut self, connection: &Connection) -> Action {
        let (limits, now) = (&connection.shared.limits, Instant::now());
        let last_read = connection.last_read.get();
        self.pinged_at = self.pinged_at.filter(|&pinged_at| last_read <= pinged_at);
        let silent_at = match self.pinged_at {
            Some(pinged_at) => pinged_at + limits.keepalive_timeout,
            None => last_read + limits.keepalive,
        };
        let idle_since = if connection.has_calls() {
            now
        } else {
            connection.last_call_end.get()
        };
        let phase = connection.phase.get();
        let end_at = match phase {
            Phase::Serving => self.phase_end.min(idle_since + limits.idle_timeout),
            Phase::Draining | Phase::EndingCalls => self.phase_end,
        };
        if now >= silent_at {
            return match self.pinged_at.replace(now) {
                None => Action::Ping,
                Some(_) => Action::Close,
            };
        }
        if now < end_at {
            return Action::WaitUntil(silent_at.min(end_at));
        }
        match phase {
            Phase::Serving => {
                self.begin_grace(connection);
                Action::GoAway
            }
            Phase::Draining => Action::WaitUntil(self.end_calls(connection)),
            Phase::EndingCalls => Action::Close,
        }
    }
}
