"""Signed envelopes: their bytes, and what is needed to look them up.

To survive a crash between sending and the answer, save `Stored.envelope` before you send it. You
can pass it to `AsyncClient.submit` again at any time, in any process: it takes effect only once.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from tallystick import limits as sdk_limits
from tallystick.errors import InvalidArgument
from tallystick_ledger import limits, native
from tallystick_ledger.encoding.envelope import HEADER, Wanted, seal_all, with_sealers
from tallystick_ledger.errors import FieldError, RefusedError
from tallystick_ledger.ids import NO_ID, EnvelopeId, LedgerId, PrincipalId, PublicKey, TimestampNs

_MAGIC: Final = b"TSE1\x01\x00"
# Offsets of format.md section 5.
_RECORD_COUNT: Final = HEADER.slice_of("record_count")
_SIGNER: Final = HEADER.slice_of("signer")
_ENVELOPE_ID: Final = HEADER.slice_of("envelope_id")
_VALID_UNTIL: Final = HEADER.slice_of("valid_until_ns")
_ANY_LIFETIME_NS: Final = 2**64  # only the genesis says which lifetime is allowed


@dataclass(frozen=True, slots=True)
class Stored:
    """A sealed envelope.

    Attributes:
        envelope: Its bytes, 384 to 1,048,576.
        envelope_id: 16 bytes, as in the header.
        principal: Principal of the signing key; all zero if not known. Then the outcome can only be
            found by sending it again.
        valid_until_ns: When it expires, in log time: it cannot be ordered afterwards.
        record_count: Records in it, CONTs included.
    """

    envelope: bytes
    envelope_id: EnvelopeId
    principal: PrincipalId
    valid_until_ns: TimestampNs
    record_count: int

    @property
    def size_bytes(self) -> int:
        """How long the envelope is."""
        return len(self.envelope)

    @classmethod
    def from_bytes(
        cls,
        envelope: bytes,
        principal: PrincipalId = PrincipalId(NO_ID),  # noqa: B008 - bytes
    ) -> "Stored":
        """Reads the header of a signed envelope, without checking signature and records.

        Raises:
            TypeError: `envelope` is not bytes.
            InvalidArgument: It is not an envelope, or has not the length that its header says.
        """
        if not isinstance(envelope, bytes):
            raise TypeError(f"an envelope is bytes, not {type(envelope).__name__}")
        if envelope_bytes(envelope, 0) != len(envelope):
            raise InvalidArgument("There is something behind the envelope's last record.")
        return cls(
            envelope,
            EnvelopeId(envelope[_ENVELOPE_ID]),
            principal,
            TimestampNs(int.from_bytes(envelope[_VALID_UNTIL], "little")),
            int.from_bytes(envelope[_RECORD_COUNT], "little"),
        )

    @property
    def signer(self) -> PublicKey:
        """The public key that the header names, 32 bytes."""
        return PublicKey(self.envelope[_SIGNER])


@dataclass(slots=True, eq=False)
class Unsigned:
    """An envelope that is signed when it is sent, together with others, which is faster.

    Attributes:
        wanted: The content to sign, and the key; without the records once it is signed.
        principal: Principal of the key.
        record_count: Records in it, CONTs included.
        signed: Its final bytes, once it is signed.
        envelope_id: 16 bytes, as in the header.
        valid_until_ns: When it expires, in log time: it cannot be ordered afterwards.
        size_bytes: How long the envelope is.
    """

    wanted: Wanted
    principal: PrincipalId
    record_count: int
    signed: bytes = b""
    envelope_id: EnvelopeId = field(init=False)
    valid_until_ns: TimestampNs = field(init=False)
    size_bytes: int = field(init=False)

    def __post_init__(self) -> None:
        """Notes what sending asks for again and again."""
        _, _, self.envelope_id, self.valid_until_ns, _, _ = self.wanted
        self.size_bytes = limits.ENVELOPE_PREFIX_BYTES + self.record_count * limits.RECORD_BYTES

    @property
    def envelope(self) -> bytes:
        """Its bytes.

        Raises:
            InvalidArgument: A value that its field cannot hold.
        """
        if not self.signed:
            sign([self])
        return self.signed


Sendable = Stored | Unsigned


def sign(envelopes: Iterable[Sendable]) -> None:
    """Signs those that are not signed yet, all at once.

    Raises:
        InvalidArgument: One of them has a value that its field cannot hold; none is signed.
    """
    unsigned = [each for each in envelopes if isinstance(each, Unsigned) and not each.signed]
    threads = min(sdk_limits.SIGNING_THREADS, len(unsigned) // sdk_limits.ENVELOPES_PER_THREAD)
    try:
        signed = seal_all([each.wanted for each in unsigned], threads)
    except FieldError as error:
        raise InvalidArgument(f"{error}.") from error
    for each, envelope in zip(unsigned, signed, strict=True):
        each.signed = envelope
        each.wanted = (*each.wanted[:4], b"", each.wanted[5])  # it may have been a megabyte


class EarlySigning:
    """Has small envelopes signed on another processor, while their callers make the next ones.

    Its thread starts when it is first needed, and ends with this object.
    """

    def __init__(self) -> None:
        """Begins with none."""
        self._thread: native.core.SealingThread | None = None
        self._next: list[Unsigned] = []
        self._begun: list[tuple[list[Unsigned], Callable[[], list[bytes]]]] = []

    def add(self, envelope: Sendable) -> None:
        """Notes an envelope that is going to be sent; begins to sign once there are some."""
        if isinstance(envelope, Unsigned) and envelope.size_bytes <= sdk_limits.SIGNED_EARLY_BYTES:
            self._next.append(envelope)
            if len(self._next) >= sdk_limits.SIGNED_EARLY_AT_ONCE:
                some, self._next = self._next, []
                self._begin(some)

    def _begin(self, some: list[Unsigned]) -> None:
        if wanted := with_sealers([each.wanted for each in some]):
            self._thread = self._thread or native.core.SealingThread()
            with suppress(OverflowError, TypeError, ValueError):
                self._begun.append((some, self._thread.begin(wanted).finish))

    def finish(self) -> None:
        """Stores the signed bytes in each envelope. `sign` signs the rest and reports errors."""
        begun, self._begun, self._next = self._begun, [], []
        for some, finish in begun:
            with suppress(ValueError):
                for each, envelope in zip(some, finish(), strict=True):
                    each.signed = envelope


def is_broken(envelope: bytes) -> bool:
    """Whether the bytes are invalid for every node, independent of time and state."""
    # Loads all kinds of records, which only refusals need.
    from tallystick_ledger.encoding.validation import check_envelope  # noqa: PLC0415

    if len(envelope) > sdk_limits.MAX_MESSAGE_BYTES:
        return True
    ledger_id = LedgerId(envelope[HEADER.slice_of("ledger_id")])
    try:
        check_envelope(envelope, ledger_id=ledger_id, max_lifetime_ns=_ANY_LIFETIME_NS)
    except RefusedError:
        return True
    return False


def envelope_bytes(data: bytes, offset: int) -> int:
    """Returns the length of the envelope that starts at `offset`.

    Raises:
        InvalidArgument: There is none, or it does not fit into `data`.
    """
    start = data[offset : offset + limits.ENVELOPE_PREFIX_BYTES]
    if len(start) != limits.ENVELOPE_PREFIX_BYTES or not start.startswith(_MAGIC):
        raise InvalidArgument(f"There is no envelope at offset {offset}.")
    count = int.from_bytes(start[_RECORD_COUNT], "little")
    size = limits.ENVELOPE_PREFIX_BYTES + count * limits.RECORD_BYTES
    if not 1 <= count <= limits.MAX_RECORDS or offset + size > len(data):
        raise InvalidArgument(f"The envelope at offset {offset} is cut off or too long.")
    return size


def split(message: bytes) -> Iterator[bytes]:
    """Yields each envelope of a message.

    Raises:
        InvalidArgument: The bytes are not a sequence of envelopes.
    """
    offset = 0
    while offset < len(message):
        size = envelope_bytes(message, offset)
        yield message[offset : offset + size]
        offset += size


def pack(envelopes: Iterable[bytes]) -> Iterator[bytes]:
    """Packs envelopes, in their order, into messages of at most 1 MiB.

    Raises:
        InvalidArgument: One of them is larger than that.
    """
    message: list[bytes] = []
    size = 0
    for envelope in envelopes:
        if len(envelope) > sdk_limits.MAX_MESSAGE_BYTES:
            raise InvalidArgument(f"An envelope has {len(envelope)} bytes, more than 1 MiB.")
        if size + len(envelope) > sdk_limits.MAX_MESSAGE_BYTES:
            yield b"".join(message)
            message, size = [], 0
        message.append(envelope)
        size += len(envelope)
    if message:
        yield b"".join(message)
