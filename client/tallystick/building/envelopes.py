"""Signed and unsigned envelopes, and how they are packed into Submit messages.

To survive a crash while waiting for a response, save `Stored.envelope` before sending it. You can
pass it to `AsyncClient.submit` again from any process at any time. It takes effect at most once.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from tallystick import limits as sdk_limits
from tallystick.errors import InvalidArgument
from tallystick_ledger import limits, native
from tallystick_ledger.encoding.envelope import HEADER, Wanted, seal_all, with_sealers
from tallystick_ledger.encoding.validation import check_envelope
from tallystick_ledger.errors import FieldError, RefusedError
from tallystick_ledger.ids import NO_ID, EnvelopeId, LedgerId, PrincipalId, PublicKey, TimestampNs

_MAGIC: Final = b"TSE1\x01\x00"
# Offsets of format.md section 5.
_RECORD_COUNT: Final = HEADER.slice_of("record_count")
_SIGNER: Final = HEADER.slice_of("signer")
_ENVELOPE_ID: Final = HEADER.slice_of("envelope_id")
_VALID_UNTIL: Final = HEADER.slice_of("valid_until_ns")
_ANY_LIFETIME_NS: Final = 2**64  # the real limit is in the genesis


@dataclass(frozen=True, slots=True)
class Stored:
    """A signed envelope that can be stored and safely resubmitted.

    Attributes:
        envelope: The encoded envelope, 384 to 1,048,576 bytes long.
        envelope_id: The 16-byte ID from the header.
        principal: The signing key's principal, or all zeros if unknown. In that case the outcome
            can only be determined by resubmitting.
        valid_until_ns: The log time after which the envelope can no longer be committed.
        record_count: The number of records, including CONT records.
    """

    envelope: bytes
    envelope_id: EnvelopeId
    principal: PrincipalId
    valid_until_ns: TimestampNs
    record_count: int

    @property
    def size_bytes(self) -> int:
        return len(self.envelope)

    @classmethod
    def from_bytes(
        cls,
        envelope: bytes,
        principal: PrincipalId = PrincipalId(NO_ID),  # noqa: B008 - bytes
    ) -> "Stored":
        """Parses a signed envelope's header, without verifying signature or records.

        Raises:
            TypeError: `envelope` is not bytes.
            InvalidArgument: The bytes are not an envelope, or their length does not match the
                header.
        """
        if not isinstance(envelope, bytes):
            raise TypeError(f"an envelope must be bytes, not {type(envelope).__name__}")
        if envelope_bytes(envelope, 0) != len(envelope):
            raise InvalidArgument("Invalid envelope: unexpected data follows its last record.")
        return cls(
            envelope,
            EnvelopeId(envelope[_ENVELOPE_ID]),
            principal,
            TimestampNs(int.from_bytes(envelope[_VALID_UNTIL], "little")),
            int.from_bytes(envelope[_RECORD_COUNT], "little"),
        )

    @property
    def signer(self) -> PublicKey:
        return PublicKey(self.envelope[_SIGNER])


@dataclass(slots=True, eq=False)
class Unsigned:
    """An envelope that is signed later, in one batch with other envelopes.

    `wanted` holds the key and the content to sign. After signing, its records are dropped and
    `signed` holds the encoded envelope. `size_bytes` is the signed size, `record_count` includes
    CONT records, and `valid_until_ns` is in log time.
    """

    wanted: Wanted
    principal: PrincipalId
    record_count: int
    signed: bytes = b""
    envelope_id: EnvelopeId = field(init=False)
    valid_until_ns: TimestampNs = field(init=False)
    size_bytes: int = field(init=False)

    def __post_init__(self) -> None:
        _, _, self.envelope_id, self.valid_until_ns, _, _ = self.wanted
        self.size_bytes = limits.ENVELOPE_PREFIX_BYTES + self.record_count * limits.RECORD_BYTES

    @property
    def envelope(self) -> bytes:
        """The envelope's bytes, signed on first access.

        Raises:
            InvalidArgument: A value does not fit its field.
        """
        if not self.signed:
            sign([self])
        return self.signed


Sendable = Stored | Unsigned


def sign(envelopes: Iterable[Sendable]) -> None:
    """Signs all unsigned envelopes in one batch, using threads for large batches.

    Raises:
        InvalidArgument: A value does not fit its field. No envelope is signed.
    """
    unsigned = [each for each in envelopes if isinstance(each, Unsigned) and not each.signed]
    threads = min(sdk_limits.SIGNING_THREADS, len(unsigned) // sdk_limits.ENVELOPES_PER_THREAD)
    try:
        signed = seal_all([each.wanted for each in unsigned], threads)
    except FieldError as error:
        raise InvalidArgument(f"{error}.") from error
    for each, envelope in zip(unsigned, signed, strict=True):
        each.signed = envelope
        each.wanted = (*each.wanted[:4], b"", each.wanted[5])  # free up to 1 MiB


class EarlySigning:
    """Signs queued envelopes on a background thread before they are sent.

    The thread starts on first use and exits with this object.
    """

    def __init__(self) -> None:
        self._thread: native.core.SealingThread | None = None
        self._next: list[Unsigned] = []
        self._begun: list[tuple[list[Unsigned], Callable[[], list[bytes]]]] = []

    def add(self, envelope: Sendable) -> None:
        """Queues a small unsigned envelope, and starts signing once a batch is full."""
        if isinstance(envelope, Unsigned) and envelope.size_bytes <= sdk_limits.SIGNED_EARLY_BYTES:
            self._next.append(envelope)
            if len(self._next) >= sdk_limits.SIGNED_EARLY_AT_ONCE:
                some, self._next = self._next, []
                self._start_signing(some)

    def _start_signing(self, some: list[Unsigned]) -> None:
        if wanted := with_sealers([each.wanted for each in some]):
            self._thread = self._thread or native.core.SealingThread()
            with suppress(OverflowError, TypeError, ValueError):
                self._begun.append((some, self._thread.begin(wanted).finish))

    def finish(self) -> None:
        """Stores the envelopes signed so far. `sign` later signs the others and raises any
        errors.
        """
        begun, self._begun, self._next = self._begun, [], []
        for some, finish in begun:
            with suppress(ValueError):
                for each, envelope in zip(some, finish(), strict=True):
                    each.signed = envelope


def is_broken(envelope: bytes) -> bool:
    """Whether the envelope is invalid, so that every node would reject it at any time and in any
    state.
    """
    if len(envelope) > sdk_limits.MAX_MESSAGE_BYTES:
        return True
    ledger_id = LedgerId(envelope[HEADER.slice_of("ledger_id")])
    try:
        check_envelope(envelope, ledger_id=ledger_id, max_lifetime_ns=_ANY_LIFETIME_NS)
    except RefusedError:
        return True
    return False


def envelope_bytes(data: bytes, offset: int) -> int:
    """Returns the size in bytes of the envelope that starts at `offset`.

    Raises:
        InvalidArgument: No envelope starts there, or it extends past the end of `data`.
    """
    start = data[offset : offset + limits.ENVELOPE_PREFIX_BYTES]
    if len(start) != limits.ENVELOPE_PREFIX_BYTES or not start.startswith(_MAGIC):
        raise InvalidArgument(f"No envelope found at offset {offset}.")
    count = int.from_bytes(start[_RECORD_COUNT], "little")
    size = limits.ENVELOPE_PREFIX_BYTES + count * limits.RECORD_BYTES
    if not 1 <= count <= limits.MAX_RECORDS or offset + size > len(data):
        raise InvalidArgument(f"The envelope at offset {offset} is truncated or too long.")
    return size


def split(message: bytes) -> Iterator[bytes]:
    """Yields each envelope in a message.

    Raises:
        InvalidArgument: The bytes are not a sequence of envelopes.
    """
    offset = 0
    while offset < len(message):
        size = envelope_bytes(message, offset)
        yield message[offset : offset + size]
        offset += size
