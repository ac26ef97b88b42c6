//! The decrypted byte stream below HTTP/2, with the protections that `h2` lacks.
//!
//! - A connection yields to the others after each `READ_TURN_BYTES`, and pauses while the mailbox
//!   has no room for it.
//! - `h2` answers every ping. Like other gRPC servers, this one disconnects a client that pings too
//!   often. Clients also ping to measure bandwidth, so each frame of a response earns one ping.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{ready, Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{timeout, Instant};
use tokio_rustls::server::TlsStream;

use crate::state::Connection;

const READ_TURN_BYTES: usize = 64 * 1024;
/// Pings that need no pause, as in gRPC's own servers, and the most that responses can earn.
const FREE_PINGS: u32 = 3;
const MAX_EARNED_PINGS: u32 = 1024;
/// How long a closing connection waits for the client to close its side.
const LINGER: Duration = Duration::from_secs(1);

// RFC 9113, sections 3.4, 4.1, 6 and 7.
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const ACK: u8 = 1;
const ENHANCE_YOUR_CALM: u32 = 11;
const ANY_STREAM: u32 = u32::MAX >> 1;
/// gRPC clients ping less often after this text.
const TOO_MANY_PINGS: &str = "too_many_pings";

/// Finds the frame headers in one direction of a connection.
#[derive(Default)]
struct FrameScanner {
    header: [u8; FRAME_HEADER_BYTES],
    filled: usize,
    skipped: usize,
}

impl FrameScanner {
    /// Calls `on_frame` with the type and flags of each frame whose header ends in `bytes`.
    fn scan(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(u8, u8)) {
        while !bytes.is_empty() {
            let skipped = self.skipped.min(bytes.len());
            self.skipped -= skipped;
            bytes = &bytes[skipped..];
            let count = (FRAME_HEADER_BYTES - self.filled).min(bytes.len());
            self.header[self.filled..][..count].copy_from_slice(&bytes[..count]);
            self.filled += count;
            bytes = &bytes[count..];
            if self.filled == FRAME_HEADER_BYTES {
                let [a, b, c, kind, flags, ..] = self.header;
                (self.filled, self.skipped) = (0, u32::from_be_bytes([0, a, b, c]) as usize);
                on_frame(kind, flags);
            }
        }
    }

    fn is_between_frames(&self) -> bool {
        self.filled == 0 && self.skipped == 0
    }
}

pub struct Socket {
    stream: TlsStream<TcpStream>,
    connection: Rc<Connection>,
    incoming: FrameScanner,
    outgoing: FrameScanner,
    uncounted_bytes: usize,
    allowed_pings: u32,
    last_ping: Instant,
    has_too_many_pings: bool,
}

impl Socket {
    pub fn new(stream: TlsStream<TcpStream>, connection: Rc<Connection>) -> Self {
        Self {
            stream,
            connection,
            incoming: FrameScanner {
                skipped: PREFACE_BYTES,
                ..FrameScanner::default()
            },
            outgoing: FrameScanner::default(),
            uncounted_bytes: 0,
            allowed_pings: FREE_PINGS,
            last_ping: Instant::now(),
            has_too_many_pings: false,
        }
    }

    /// Closes the connection. It reads on for a while, because unread data would cause a TCP reset,
    /// which can discard the last responses before the client has read them.
    pub async fn close(mut self) {
        let closing = async {
            if self.has_too_many_pings && self.outgoing.is_between_frames() {
                self.stream.write_all(&too_many_pings_frame()).await?;
            }
            self.stream.shutdown().await?;
            let (mut discarded, mut left) = (vec![0; 4096], READ_TURN_BYTES);
            while left > 0 {
                match self.stream.read(&mut discarded).await? {
                    0 => break,
                    count => left = left.saturating_sub(count),
                }
            }
            io::Result::Ok(())
        };
        let _ = timeout(LINGER, closing).await;
    }

    fn on_read(&mut self, bytes: &[u8]) {
        let (now, mut pings) = (Instant::now(), 0);
        self.connection.last_read.set(now);
        let turn_bytes = &self.connection.turn_bytes;
        turn_bytes.set(turn_bytes.get() + bytes.len());
        self.uncounted_bytes += bytes.len();
        self.incoming.scan(bytes, |kind, flags| {
            pings += u32::from(kind == PING && flags & ACK == 0);
        });
        if pings > 0 {
            if now - self.last_ping >= self.connection.shared.limits.ping_interval {
                self.allowed_pings = self.allowed_pings.max(FREE_PINGS);
            }
            self.last_ping = now;
            self.has_too_many_pings |= pings > self.allowed_pings;
            self.allowed_pings = self.allowed_pings.saturating_sub(pings);
        }
    }

    fn on_written(&mut self, bytes: &[u8]) {
        let allowed = &mut self.allowed_pings;
        self.outgoing.scan(bytes, |kind, _| {
            if kind == DATA || kind == HEADERS {
                *allowed = (*allowed + 1).clamp(FREE_PINGS, MAX_EARNED_PINGS);
            }
        });
    }
}

fn too_many_pings_frame() -> Vec<u8> {
    let (last_stream, code) = (ANY_STREAM.to_be_bytes(), ENHANCE_YOUR_CALM.to_be_bytes());
    let payload = [&last_stream, &code, TOO_MANY_PINGS.as_bytes()].concat();
    let header = [0, 0, payload.len() as u8, GOAWAY, 0, 0, 0, 0, 0];
    [&header[..], &payload].concat()
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.connection.turn_bytes.get() >= READ_TURN_BYTES {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let read_bytes = std::mem::take(&mut this.uncounted_bytes);
        let Connection { id, shared, .. } = &*this.connection;
        ready!(shared
            .mailbox
            .poll_room(cx, *id, read_bytes, &shared.limits));
        let start = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
        this.on_read(&buffer.filled()[start..]);
        if this.has_too_many_pings {
            buffer.set_filled(start);
            return Poll::Ready(Err(io::Error::other(TOO_MANY_PINGS)));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let result = Pin::new(&mut this.stream).poll_write_vectored(cx, slices);
        this.connection.is_write_blocked.set(result.is_pending());
        let written = ready!(result)?;
        let mut left = written;
        for slice in slices {
            let count = left.min(slice.len());
            this.on_written(&slice[..count]);
            left -= count;
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.connection.is_write_blocked.set(result.is_pending());
        result
    }

    /// Only flushes, because `close` follows.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
