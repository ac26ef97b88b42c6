//! One call: its input, its output, and how it ends.
//!
//! Input is copied out of `h2` at once, so that tiny frames cost no more than their bytes. The
//! messages that arrive with the headers go to Python with the call. After that, Python gets
//! messages only when it asks, and asking reopens the window for those that it got before.

use std::collections::VecDeque;
use std::future::{poll_fn, Future};
use std::pin::{pin, Pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{ready, Context, Poll};

use bytes::{Bytes, BytesMut};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::request::Parts;
use http::{HeaderMap, Method, Request, StatusCode};
use tokio::time::{sleep, Instant, Sleep};

use crate::limits::Limits;
use crate::mailbox::{CallId, Event};
use crate::protocol::{self, Status, DEADLINE_EXCEEDED, INTERNAL, OK, PREFIX_BYTES};
use crate::state::{CallCommand, Connection, Output, Phase};

/// Python gets further messages with the first one only up to this number and size.
const MESSAGES_AT_ONCE: usize = 64;
const BYTES_AT_ONCE: usize = 64 * 1024;

/// Returns a stream's flow control window.
pub fn window_bytes(limits: &Limits) -> u32 {
    limits.max_message_bytes + PREFIX_BYTES as u32
}

enum End {
    /// Python has finished the call, or the connection is about to close.
    Finished(Status),
    /// The client broke a rule of the transport.
    Refused(Status),
    Expired,
    /// The client has cancelled the call, or the connection is gone.
    Cancelled,
}

impl From<h2::Error> for End {
    fn from(_: h2::Error) -> Self {
        Self::Cancelled
    }
}

struct Call {
    id: CallId,
    connection: Rc<Connection>,
    /// The request's head, until the call is posted to Python.
    head: Option<Box<Parts>>,
    body: RecvStream,
    input: BytesMut,
    is_input_complete: bool,
    wants_input: bool,
    discards_input: bool,
    /// Bytes that Python has got, and that still count against the window.
    delivered_bytes: usize,
    respond: SendResponse<Bytes>,
    /// The response's body, once its headers are sent.
    stream: Option<SendStream<Bytes>>,
    output: VecDeque<Output>,
    /// How much of the first message in `output` is sent.
    sent_bytes: usize,
    /// Runs while a streamed message waits for the client.
    write_timer: Option<Pin<Box<Sleep>>>,
    refusal: u8,
    is_response_queued: bool,
}

/// Runs a call that is among its connection's `open_calls`.
pub async fn serve(
    id: CallId,
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
    connection: Rc<Connection>,
) {
    let (head, body) = request.into_parts();
    let mut deadline = pin!(protocol::timeout(&head.headers).map(sleep));
    let checked = check_head(&head, &connection.shared.limits);
    let mut call = Call {
        id,
        connection,
        head: Some(Box::new(head)),
        body,
        input: BytesMut::new(),
        is_input_complete: false,
        wants_input: true,
        discards_input: false,
        delivered_bytes: 0,
        respond,
        stream: None,
        output: VecDeque::new(),
        sent_bytes: 0,
        write_timer: None,
        refusal: OK,
        is_response_queued: false,
    };
    let (http_status, end) = match checked {
        Ok(()) => {
            let run = poll_fn(|cx| match call.advance(cx, deadline.as_mut()) {
                Ok(()) => Poll::Pending,
                Err(end) => Poll::Ready(end),
            });
            (StatusCode::OK, run.await)
        }
        Err((http_status, status)) => (http_status, End::Refused(status)),
    };
    call.end(http_status, end);
}

fn check_head(head: &Parts, limits: &Limits) -> Result<(), (StatusCode, Status)> {
    if head.method != Method::POST {
        let status = Status::new(INTERNAL, "invalid HTTP method: expected POST");
        return Err((StatusCode::METHOD_NOT_ALLOWED, status));
    }
    if !protocol::is_grpc(&head.headers) {
        let status = Status::new(INTERNAL, "invalid content type: expected application/grpc");
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, status));
    }
    let size = protocol::metadata_bytes(&head.headers) + head.uri.path().len();
    let max = limits.max_metadata_bytes;
    if size > max as usize {
        let why = format!("metadata too large: {size} bytes. Expected at most {max}");
        let status = Status::new(protocol::RESOURCE_EXHAUSTED, why);
        return Err((StatusCode::OK, status));
    }
    Ok(())
}

impl Call {
    /// Does all that is possible now, and arranges to be woken for more.
    fn advance(
        &mut self,
        cx: &mut Context<'_>,
        deadline: Pin<&mut Option<Sleep>>,
    ) -> Result<(), End> {
        let reset = match &mut self.stream {
            Some(stream) => stream.poll_reset(cx),
            None => self.respond.poll_reset(cx),
        };
        if reset.is_ready() {
            return Err(End::Cancelled);
        }
        for command in self.connection.shared.take_commands(self.id, cx) {
            match command {
                CallCommand::Read => {
                    let delivered_bytes = std::mem::take(&mut self.delivered_bytes);
                    self.body.flow_control().release_capacity(delivered_bytes)?;
                    self.wants_input = true;
                }
                CallCommand::DiscardInput => self.discard_input(),
                CallCommand::Send(output) => self.output.push_back(output),
            }
        }
        self.receive(cx)?;
        if self.wants_input && !self.discards_input {
            self.deliver();
        }
        self.send(cx)?;
        self.end_if_closing()?;
        match deadline.as_pin_mut().map(|deadline| deadline.poll(cx)) {
            Some(Poll::Ready(())) => Err(End::Expired),
            _ => Ok(()),
        }
    }

    /// Ends the call if its connection is about to close, but never within a message.
    fn end_if_closing(&self) -> Result<(), End> {
        if self.connection.phase.get() == Phase::EndingCalls && self.sent_bytes == 0 {
            let why = "the node is closing this connection: try again";
            return Err(End::Finished(Status::new(protocol::UNAVAILABLE, why)));
        }
        Ok(())
    }

    fn discard_input(&mut self) {
        self.discards_input = true;
        self.input = BytesMut::new();
    }

    fn receive(&mut self, cx: &mut Context<'_>) -> Result<(), End> {
        while !self.is_input_complete {
            match self.body.poll_data(cx) {
                Poll::Ready(Some(data)) if self.discards_input => drop(data?),
                Poll::Ready(Some(data)) => self.input.extend_from_slice(&data?),
                Poll::Ready(None) => self.is_input_complete = true,
                Poll::Pending => {
                    // `h2` delays small window updates, and reconsiders that only in this method.
                    self.body.flow_control().release_capacity(0)?;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Posts the complete messages, after the call itself if Python does not know it yet.
    fn deliver(&mut self) {
        let shared = Rc::clone(&self.connection.shared);
        let max_bytes = shared.limits.max_message_bytes as usize;
        let mut events = Vec::new();
        while events.len() < MESSAGES_AT_ONCE && self.delivered_bytes < BYTES_AT_ONCE {
            match protocol::split_message(&mut self.input, max_bytes) {
                Ok(Some(message)) => {
                    self.delivered_bytes += PREFIX_BYTES + message.content.len();
                    events.push(Event::Message(message));
                }
                Ok(None) => {
                    // As in gRPC's own servers, an incomplete last message is ignored.
                    if self.is_input_complete {
                        events.push(Event::EndOfInput(None));
                        self.input = BytesMut::new(); // one byte would keep the whole buffer
                    }
                    break;
                }
                Err(status) => {
                    events.push(Event::EndOfInput(Some(Box::new(status))));
                    self.discard_input();
                    break;
                }
            }
        }
        if self.head.is_some() {
            shared.mailbox.keep_counting(self.connection.id);
        }
        self.wants_input = events.is_empty() && self.head.is_none();
        let peer = &self.connection.peer;
        let opened = self.head.take();
        let opened = opened.map(|head| Event::Opened(Arc::clone(peer), head));
        let events = opened.into_iter().chain(events);
        shared.mailbox.post(events.map(|event| (self.id, event)));
    }

    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), End> {
        while let Some(output) = self.output.pop_front() {
            let message = match output {
                Output::Status(status) => return Err(End::Finished(status)),
                Output::Headers(metadata) => {
                    self.send_headers(cx, metadata)?;
                    continue;
                }
                Output::Streamed { ref message, .. } | Output::Unary(ref message) => message,
            };
            let timeout = self.connection.shared.limits.write_timeout;
            if self.poll_send(cx, message)?.is_pending() {
                if matches!(output, Output::Streamed { .. }) {
                    let timer = self
                        .write_timer
                        .get_or_insert_with(|| Box::pin(sleep(timeout)));
                    if timer.as_mut().poll(cx).is_ready() {
                        self.discard_input(); // the call ends after this message
                    }
                }
                self.output.push_front(output);
                break;
            }
            if let Output::Streamed { confirm, .. } = output {
                if self
                    .write_timer
                    .take()
                    .is_some_and(|timer| timer.is_elapsed())
                {
                    let seconds = timeout.as_secs();
                    let why = format!("the client did not read a response within {seconds} s");
                    return Err(End::Refused(Status::new(DEADLINE_EXCEEDED, why)));
                }
                let written = confirm.then_some((self.id, Event::Written));
                self.connection.shared.mailbox.post(written);
                self.end_if_closing()?;
            }
        }
        Ok(())
    }

    /// Sends the response's headers, unless they were sent.
    fn send_headers(&mut self, cx: &mut Context<'_>, metadata: HeaderMap) -> Result<(), End> {
        if self.stream.is_none() {
            let response = protocol::response(metadata);
            let stream = self.respond.send_response(response, false)?;
            if self.stream.insert(stream).poll_reset(cx).is_ready() {
                return Err(End::Cancelled);
            }
        }
        Ok(())
    }

    /// Sends as much of a message as flow control allows.
    fn poll_send(&mut self, cx: &mut Context<'_>, message: &[u8]) -> Poll<Result<(), End>> {
        self.send_headers(cx, HeaderMap::new())?;
        let stream = self.stream.as_mut().ok_or(End::Cancelled)?;
        while self.sent_bytes < message.len() {
            let rest = &message[self.sent_bytes..];
            stream.reserve_capacity(rest.len());
            let count = stream.capacity().min(rest.len());
            if count == 0 {
                ready!(stream.poll_capacity(cx)).ok_or(End::Cancelled)??;
                continue;
            }
            // A copy, because a slice would keep the whole message alive.
            stream.send_data(Bytes::copy_from_slice(&rest[..count]), false)?;
            self.sent_bytes += count;
        }
        self.sent_bytes = 0;
        Poll::Ready(Ok(()))
    }

    fn end(&mut self, http_status: StatusCode, end: End) {
        let is_expired = matches!(end, End::Expired);
        let status = match end {
            End::Finished(status) => status,
            End::Refused(status) => {
                self.refusal = status.code;
                status
            }
            End::Expired => Status::new(DEADLINE_EXCEEDED, "Deadline Exceeded"),
            End::Cancelled => return,
        };
        // An expired call's handler is cancelled at once, which frees its quota. The call must then
        // leave no data in the buffers of a client that does not read.
        let has_queued_data = self.stream.is_some() && self.connection.is_write_blocked.get();
        if self.sent_bytes > 0 || (is_expired && has_queued_data) {
            self.respond.send_reset(Reason::CANCEL);
            return;
        }
        let trailers = status.into_trailers();
        let sent = match &mut self.stream {
            Some(stream) => stream.send_trailers(trailers),
            None => {
                let mut response = protocol::response(trailers);
                *response.status_mut() = http_status;
                self.respond.send_response(response, true).map(drop)
            }
        };
        self.is_response_queued = sent.is_ok() && !is_expired && self.head.is_none();
    }
}

impl Drop for Call {
    /// Also runs after a panic, so that Python releases the call's quota.
    fn drop(&mut self) {
        let connection = &self.connection;
        connection.shared.forget(self.id);
        connection.open_calls.borrow_mut().remove(&self.id);
        connection.last_call_end.set(Instant::now());
        if self.is_response_queued {
            connection
                .unflushed
                .borrow_mut()
                .push((self.id, self.refusal));
        } else {
            let closed = (self.id, Event::Closed(self.refusal));
            connection.shared.mailbox.post([closed]);
        }
    }
}
