//! The Python classes `GrpcTransport` and `ServerCertificate`, documented in `_server.pyi`.

use std::net::TcpStream;
use std::os::fd::{FromRawFd, RawFd};
use std::sync::Arc;
use std::thread::JoinHandle;

use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use pyo3::IntoPyObjectExt;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::ServerConfig;

use crate::limits::Limits;
use crate::mailbox::{CallId, Event, Mailbox};
use crate::protocol::{frame_message, Status};
use crate::runtime::{self, Command, Commands};
use crate::state::{CallCommand, Output, Phase};

/// Headers that every call has, and that Python does not need.
const TRANSPORT_HEADERS: [&str; 5] = [
    "content-type",
    "grpc-accept-encoding",
    "grpc-timeout",
    "te",
    "user-agent",
];

type Metadata = Vec<(String, String)>;

fn invalid(error: impl ToString) -> PyErr {
    PyValueError::new_err(error.to_string())
}

#[pyclass(module = "tallystick_core", frozen)]
struct ServerCertificate(Arc<ServerConfig>);

#[pymethods]
impl ServerCertificate {
    #[new]
    fn new(certificate_pem: &[u8], key_pem: &[u8]) -> PyResult<Self> {
        // Deprecated for its lack of post-quantum key exchange. ADR 0032 says why it is used.
        #[allow(deprecated)]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(certificate_pem).collect();
        let key = PrivateKeyDer::from_pem_slice(key_pem).map_err(invalid)?;
        let key = provider.key_provider.load_private_key(key);
        let certified = CertifiedKey::new(chain.map_err(invalid)?, key.map_err(invalid)?);
        certified.end_entity_cert().map_err(invalid)?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(invalid)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        config.alpn_protocols = vec![b"h2".to_vec()];
        // No resumption, so that every connection sees the current certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Self(Arc::new(config)))
    }
}

#[pyclass(module = "tallystick_core", frozen)]
struct GrpcTransport {
    mailbox: Arc<Mailbox>,
    batch: Mutex<Vec<Command>>,
    thread: Mutex<Option<(Commands, JoinHandle<()>)>>,
}

impl GrpcTransport {
    fn send(&self, call: CallId, output: Output) {
        let command = Command::Call(call, CallCommand::Send(output));
        self.batch.lock().push(command);
    }
}

#[pymethods]
impl GrpcTransport {
    #[new]
    fn new(limits: Limits) -> PyResult<Self> {
        let mailbox = Arc::new(Mailbox::new()?);
        let thread = runtime::start(limits, Arc::clone(&mailbox))?;
        Ok(Self {
            mailbox,
            batch: Mutex::default(),
            thread: Mutex::new(Some(thread)),
        })
    }

    fn fileno(&self) -> RawFd {
        self.mailbox.descriptor()
    }

    fn take_events<'py>(&self, py: Python<'py>) -> PyResult<Vec<(u8, CallId, Bound<'py, PyAny>)>> {
        let convert = |(call, event)| {
            let (kind, value) = event_value(py, event)?;
            Ok((kind, call, value))
        };
        self.mailbox.take().into_iter().map(convert).collect()
    }

    #[allow(unsafe_code)]
    fn adopt(
        &self,
        socket: &Bound<'_, PyAny>,
        peer: &str,
        certificate: &ServerCertificate,
    ) -> PyResult<()> {
        let class = socket.py().import("socket")?.getattr("socket")?;
        let descriptor: RawFd = class.call_method1("detach", (socket,))?.extract()?;
        if descriptor < 0 {
            return Err(invalid("the socket is closed"));
        }
        // SAFETY: `socket.detach` returns an open descriptor, and gives up its ownership.
        let stream = unsafe { TcpStream::from_raw_fd(descriptor) };
        let command = Command::Adopt(stream, peer.into(), Arc::clone(&certificate.0));
        self.batch.lock().push(command);
        Ok(())
    }

    fn read(&self, call: CallId) {
        let command = Command::Call(call, CallCommand::Read);
        self.batch.lock().push(command);
    }

    fn discard_input(&self, call: CallId) {
        let command = Command::Call(call, CallCommand::DiscardInput);
        self.batch.lock().push(command);
    }

    fn send_headers(&self, call: CallId, metadata: Metadata) -> PyResult<()> {
        self.send(call, Output::Headers(header_map(metadata)?));
        Ok(())
    }

    #[pyo3(signature = (call, message, *, confirm))]
    fn write(&self, call: CallId, message: &[u8], confirm: bool) -> PyResult<()> {
        let message = framed(message)?;
        self.send(call, Output::Streamed { message, confirm });
        Ok(())
    }

    fn respond(&self, call: CallId, message: &[u8]) -> PyResult<()> {
        self.send(call, Output::Unary(framed(message)?));
        Ok(())
    }

    fn finish(&self, call: CallId, code: u8, message: String, metadata: Metadata) -> PyResult<()> {
        let status = Status {
            code,
            message,
            metadata: header_map(metadata)?,
        };
        self.send(call, Output::Status(status));
        Ok(())
    }

    fn drain(&self) {
        self.batch.lock().push(Command::Enter(Phase::Draining));
    }

    fn end_calls(&self) {
        self.batch.lock().push(Command::Enter(Phase::EndingCalls));
    }

    fn flush(&self) {
        let batch = std::mem::take(&mut *self.batch.lock());
        if let Some((commands, _)) = &*self.thread.lock() {
            let _ = commands.send(batch); // the thread ends only in `close`
        }
    }

    fn close(&self, py: Python<'_>) {
        let thread = self.thread.lock().take();
        if let Some((commands, thread)) = thread {
            drop(commands);
            let _ = py.detach(|| thread.join());
        }
    }
}

fn framed(message: &[u8]) -> PyResult<Vec<u8>> {
    frame_message(message).ok_or_else(|| invalid("the message exceeds 4 GiB"))
}

fn header_map(metadata: Metadata) -> PyResult<HeaderMap> {
    let field = |(name, value): (String, String)| {
        let name = HeaderName::try_from(name).map_err(invalid)?;
        Ok((name, HeaderValue::try_from(value).map_err(invalid)?))
    };
    metadata.into_iter().map(field).collect()
}

/// Returns an event's kind and value, as `GrpcTransport.take_events` documents them.
fn event_value(py: Python<'_>, event: Event) -> PyResult<(u8, Bound<'_, PyAny>)> {
    let none = || py.None().into_bound(py);
    Ok(match event {
        Event::Opened(peer, head) => (0, opened_value(py, &peer, &head)?),
        Event::Message(message) => {
            let content = PyBytes::new(py, &message.content).into_any();
            (1 + u8::from(message.is_compressed), content)
        }
        Event::EndOfInput(error) => {
            let error = error.map(|status| (status.code, status.message));
            (3, error.into_bound_py_any(py)?)
        }
        Event::Written => (4, none()),
        Event::Closed(refusal) => (5, refusal.into_bound_py_any(py)?),
        Event::Disconnected(peer) => (6, (&*peer).into_bound_py_any(py)?),
    })
}

fn opened_value<'py>(py: Python<'py>, peer: &str, head: &Parts) -> PyResult<Bound<'py, PyAny>> {
    let fields = head.headers.iter();
    let metadata: Vec<_> = fields
        .filter(|(name, _)| !TRANSPORT_HEADERS.contains(&name.as_str()))
        .map(|(name, value)| (name.as_str(), PyBytes::new(py, value.as_bytes())))
        .collect();
    (peer, head.uri.path(), metadata).into_bound_py_any(py)
}

/// Adds this crate's classes to the extension module.
///
/// # Errors
/// If Python cannot create a class.
pub fn register(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<ServerCertificate>()?;
    module.add_class::<GrpcTransport>()
}
