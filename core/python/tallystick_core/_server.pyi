"""Type stubs for the gRPC transport of the client port. `core/server/src/lib.rs` has its design."""

import socket
from collections.abc import Sequence
from datetime import timedelta
from typing import Any, Protocol, final, type_check_only

@type_check_only
class TransportLimits(Protocol):
    """The limits that the transport enforces by itself."""

    @property
    def max_streams(self) -> int:
        """Concurrent calls per connection."""

    @property
    def max_message_bytes(self) -> int:
        """The size of a request message, which is also a call's flow control window."""

    @property
    def max_metadata_bytes(self) -> int:
        """The size of a call's headers."""

    @property
    def max_pending_calls(self) -> int:
        """New calls that may wait for `take_events` before no connection is read."""

    @property
    def max_pending_bytes(self) -> int:
        """Bytes that are read from a connection while one of its calls waits for `take_events`.

        Up to 64 KiB more are read with the call's headers.
        """

    @property
    def handshake_timeout(self) -> timedelta:
        """The time for the TLS handshake and the HTTP/2 preface."""

    @property
    def idle_timeout(self) -> timedelta:
        """The time without calls after which a connection gets a GOAWAY."""

    @property
    def max_age(self) -> timedelta:
        """The age at which a connection gets a GOAWAY, or up to a tenth earlier."""

    @property
    def grace(self) -> timedelta:
        """The time between a GOAWAY and ending the open calls with UNAVAILABLE."""

    @property
    def status_timeout(self) -> timedelta:
        """The further time after which the connection closes, even if a status is unsent."""

    @property
    def keepalive(self) -> timedelta:
        """The silence after which a client gets a ping."""

    @property
    def keepalive_timeout(self) -> timedelta:
        """The further silence after which its connection is closed."""

    @property
    def ping_interval(self) -> timedelta:
        """How often a client may ping while it gets no responses."""

    @property
    def write_timeout(self) -> timedelta:
        """A call ends after a streamed message that the client took longer to read."""

@final
class ServerCertificate:
    """A certificate chain with its private key, for TLS 1.2 and 1.3."""

    def __new__(cls, certificate_pem: bytes, key_pem: bytes) -> ServerCertificate:
        """Raises ValueError if either is malformed, or the key's algorithm is not supported."""

@final
class GrpcTransport:
    """Serves gRPC connections on a thread of its own.

    No method blocks, except `close`. The methods from `adopt` to `end_calls` only queue commands,
    which `flush` sends to the thread. Commands for a call that has ended are ignored.
    """

    def __new__(cls, limits: TransportLimits) -> GrpcTransport:
        """Starts the thread."""

    def fileno(self) -> int:
        """Returns a descriptor that is readable while there are events."""

    def take_events(self) -> list[tuple[int, int, Any]]:
        """Removes and returns the events, each as its kind, a call's number and a value.

        | kind | event | value |
        |---|---|---|
        | 0 | a call began | the peer, the method, and the metadata as (str, bytes) pairs |
        | 1, 2 | a message, or a compressed one | its bytes |
        | 3 | there are no more messages | None, or a status code and text if the next is invalid |
        | 4 | a write with `confirm` is complete | None |
        | 5 | the call is over | the status code if the transport refused the call, else 0 |
        | 6 | a connection has closed; the number is not a call's | the peer |

        A call that is refused or cancelled at once has only the event 5.
        """

    def adopt(self, socket: socket.socket, peer: str, certificate: ServerCertificate) -> None:
        """Takes over an accepted, non-blocking socket, and detaches it from its Python object."""

    def read(self, call: int) -> None:
        """Asks for at least one more event of the kinds 1 to 3."""

    def discard_input(self, call: int) -> None:
        """Drops the call's unread input, and all that follows."""

    def send_headers(self, call: int, metadata: Sequence[tuple[str, str]]) -> None:
        """Sends the initial metadata. The first message otherwise sends it, without entries."""

    def write(self, call: int, message: bytes, *, confirm: bool) -> None:
        """Sends a message of a stream. The caller must wait for confirmations, to bound memory."""

    def respond(self, call: int, message: bytes) -> None:
        """Sends a unary response, to which `write_timeout` does not apply."""

    def finish(
        self, call: int, code: int, message: str, metadata: Sequence[tuple[str, str]]
    ) -> None:
        """Ends a call with a status, after its messages."""

    def drain(self) -> None:
        """Sends a GOAWAY on all connections."""

    def end_calls(self) -> None:
        """Ends all calls with UNAVAILABLE, and then closes their connections."""

    def flush(self) -> None: ...
    def close(self) -> None:
        """Closes all connections, and waits for the thread to end."""
