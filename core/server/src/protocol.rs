//! gRPC over HTTP/2: headers, statuses and the framing of messages.

use std::fmt::Write;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};

/// A message's prefix: the compression flag, and the length as a big-endian u32.
pub const PREFIX_BYTES: usize = 5;
/// What a header field counts for besides its name and value (RFC 9113, section 6.5.2).
const FIELD_OVERHEAD_BYTES: usize = 32;
const GRPC_CONTENT_TYPE: &str = "application/grpc";

pub const OK: u8 = 0;
pub const DEADLINE_EXCEEDED: u8 = 4;
pub const RESOURCE_EXHAUSTED: u8 = 8;
pub const INTERNAL: u8 = 13;
pub const UNAVAILABLE: u8 = 14;

/// How a call ends.
pub struct Status {
    pub code: u8,
    pub message: String,
    pub metadata: HeaderMap,
}

impl Status {
    pub fn new(code: u8, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            metadata: HeaderMap::new(),
        }
    }

    pub fn into_trailers(self) -> HeaderMap {
        let mut trailers = self.metadata;
        trailers.insert("grpc-status", u16::from(self.code).into());
        if !self.message.is_empty() {
            if let Ok(message) = HeaderValue::try_from(percent_encode(&self.message)) {
                trailers.insert("grpc-message", message);
            }
        }
        trailers
    }
}

fn percent_encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for (at, byte) in text.bytes().enumerate() {
        // HTTP/2 forbids a space at either end of a value.
        let is_inner_space = byte == b' ' && at > 0 && at + 1 < text.len();
        if is_inner_space || (byte.is_ascii_graphic() && byte != b'%') {
            encoded.push(char::from(byte));
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded
}

/// Returns the head of a response with the given metadata.
pub fn response(mut metadata: HeaderMap) -> Response<()> {
    metadata.insert(CONTENT_TYPE, HeaderValue::from_static(GRPC_CONTENT_TYPE));
    let encodings = HeaderValue::from_static("identity,deflate,gzip");
    metadata.insert("grpc-accept-encoding", encodings);
    let mut response = Response::new(());
    *response.headers_mut() = metadata;
    response
}

/// Returns whether the content type is gRPC's, with any suffix such as `+proto`, or parameters.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let value = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    let base = value.and_then(|value| value.split(|byte| b"+; ".contains(byte)).next());
    base.is_some_and(|base| base.eq_ignore_ascii_case(GRPC_CONTENT_TYPE.as_bytes()))
}

pub fn metadata_bytes(headers: &HeaderMap) -> usize {
    let sizes = headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + FIELD_OVERHEAD_BYTES);
    sizes.sum()
}

/// Returns the time until the call's deadline, or `None` if the header is missing or malformed.
pub fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let (unit, digits) = headers.get("grpc-timeout")?.as_bytes().split_last()?;
    let count = u64::from(std::str::from_utf8(digits).ok()?.parse::<u32>().ok()?);
    match unit {
        b'H' => Some(Duration::from_secs(count * 3600)),
        b'M' => Some(Duration::from_secs(count * 60)),
        b'S' => Some(Duration::from_secs(count)),
        b'm' => Some(Duration::from_millis(count)),
        b'u' => Some(Duration::from_micros(count)),
        b'n' => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

pub struct Message {
    pub is_compressed: bool,
    pub content: Bytes,
}

/// Removes the first message from `buffer`, or returns `None` if it is incomplete.
///
/// # Errors
/// The status that ends the call, if the message's prefix is invalid or exceeds `max_bytes`.
pub fn split_message(buffer: &mut BytesMut, max_bytes: usize) -> Result<Option<Message>, Status> {
    let Some(&[flag, a, b, c, d]) = buffer.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    if flag > 1 {
        let why = format!("invalid compression flag: {flag}. Expected 0 or 1");
        return Err(Status::new(INTERNAL, why));
    }
    if length > max_bytes {
        // SDKs look for "message larger than max".
        let why = format!("Received message larger than max ({length} vs. {max_bytes})");
        return Err(Status::new(RESOURCE_EXHAUSTED, why));
    }
    if buffer.len() < PREFIX_BYTES + length {
        return Ok(None);
    }
    buffer.advance(PREFIX_BYTES);
    let content = buffer.split_to(length).freeze();
    if buffer.is_empty() {
        *buffer = BytesMut::new(); // an idle stream keeps no memory
    }
    Ok(Some(Message {
        is_compressed: flag == 1,
        content,
    }))
}

/// Returns `content` as an uncompressed message with its prefix, or `None` if it exceeds 4 GiB.
pub fn frame_message(content: &[u8]) -> Option<Vec<u8>> {
    let length = u32::try_from(content.len()).ok()?.to_be_bytes();
    Some([&[0][..], &length, content].concat())
}
