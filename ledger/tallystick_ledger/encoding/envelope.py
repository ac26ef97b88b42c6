"""Encodes, parses and signs envelopes: batches of records under one signature.

An envelope has 1 to 8,190 records. `seal` creates one and `seal_all` many. `Envelope.parse` and
`split_envelopes` check the framing without copying, `heads` iterates over the records, and
`validation.check_envelope` runs all the checks that a node runs before sequencing.

Two envelopes are the same if their headers are equal, because a signer can produce many valid
signatures for one header. Source: format.md sections 5, 6.
"""

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger import limits, native
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.binary_layout import Layout, bytes_at, id_at, u16_at, u32_at, u64_at
from tallystick_ledger.errors import FieldError, MalformedError
from tallystick_ledger.ids import (
    EnvelopeId,
    LedgerId,
    PublicKey,
    Signature,
    TimestampNs,
    require_length,
    require_uint,
)
from tallystick_ledger.proofs import merkle
from tallystick_ledger.records import KINDS_WITHOUT_NONCE, Kind, head_fields
from tallystick_ledger.records.base import CONT_HASH_RANGE, NONCE_OFFSET
from tallystick_ledger.signing.keys import SigningKey

MAGIC: Final = b"TSE1"
FORMAT_VERSION: Final = 1
ALGORITHM_ED25519: Final = 1
FLAG_ATOMIC: Final = 1
SIGNATURE_DOMAIN: Final = b"tallystick/envelope/v1\0"

# Layout of the signed header. `HEADER.slice_of` gives the position of a field.
HEADER: Final = Layout(
    limits.ENVELOPE_HEADER_BYTES,
    magic=bytes_at(0, len(MAGIC)),
    version=u16_at(4),
    flags=u16_at(6),
    algorithm=u16_at(8),
    record_count=u32_at(12),
    ledger_id=bytes_at(16, limits.HASH_BYTES),
    signer=bytes_at(48, limits.KEY_BYTES),
    envelope_id=id_at(80),
    valid_until_ns=u64_at(96),
    records_root=bytes_at(104, limits.HASH_BYTES),
)


@dataclass(frozen=True, slots=True)
class Header:
    """The signed 192-byte header of an envelope.

    The client generates `envelope_id` and must never reuse it. The envelope is not executed after
    `valid_until_ns`. `record_count`, from 1 to 8,190, includes CONT records, and `records_root` is
    their Merkle root. If `atomic`, the records succeed or fail together.
    """

    ledger_id: LedgerId
    signer: PublicKey
    envelope_id: EnvelopeId
    valid_until_ns: TimestampNs
    record_count: int
    records_root: bytes
    atomic: bool = False

    def __post_init__(self) -> None:
        require_length("ledger id", self.ledger_id, limits.HASH_BYTES)
        require_length("signer", self.signer, limits.KEY_BYTES)
        require_length("envelope id", self.envelope_id, limits.ID_BYTES)
        require_uint("valid_until_ns", self.valid_until_ns, limits.MAX_U64)
        require_uint("record count", self.record_count, limits.MAX_RECORDS, 1)
        require_length("records root", self.records_root, limits.HASH_BYTES)

    def encode(self) -> bytes:
        return HEADER.pack(
            MAGIC,
            FORMAT_VERSION,
            FLAG_ATOMIC if self.atomic else 0,
            ALGORITHM_ED25519,
            self.record_count,
            self.ledger_id,
            self.signer,
            self.envelope_id,
            self.valid_until_ns,
            self.records_root,
        )

    @classmethod
    def decode(cls, data: bytes | memoryview) -> Self:
        if len(data) != limits.ENVELOPE_HEADER_BYTES:
            raise MalformedError(
                f"invalid envelope header length: expected 192 bytes, got {len(data)}"
            )
        magic, version, flags, algorithm, count, *fields = HEADER.unpack(data)
        if magic != MAGIC or version != FORMAT_VERSION:
            raise MalformedError("invalid envelope header: wrong magic number or format version")
        if flags & ~FLAG_ATOMIC:
            raise MalformedError(f"unknown envelope flags {flags:#x}")
        if algorithm != ALGORITHM_ED25519:
            raise MalformedError(f"unsupported signature algorithm {algorithm}")
        if any(any(data[start:end]) for start, end in HEADER.gaps):
            raise MalformedError("reserved bytes of the envelope header are not zero")
        if not 1 <= count <= limits.MAX_RECORDS:
            raise MalformedError(
                f"invalid record count {count}: expected 1 to {limits.MAX_RECORDS}"
            )
        ledger_id, signer, envelope_id, valid_until_ns, root = fields
        return cls(
            LedgerId(ledger_id),
            PublicKey(signer),
            EnvelopeId(envelope_id),
            TimestampNs(valid_until_ns),
            count,
            root,
            atomic=bool(flags & FLAG_ATOMIC),
        )


@dataclass(frozen=True, slots=True)
class HeadView:
    """A head (non-CONT) record, the CONT records that follow it, and its index in the envelope.

    `kind` is the raw value, which may not be a known `Kind`.
    """

    index: int
    kind: int
    data: memoryview


@dataclass(frozen=True, slots=True)
class Envelope:
    """A parsed envelope, whose signature is not necessarily verified.

    Only the framing has been checked. `data` is a view of the whole encoded envelope.
    """

    header: Header
    signature: Signature
    data: memoryview

    @classmethod
    def parse(cls, data: bytes | memoryview) -> Self:
        """Parses exactly one envelope, raising `MalformedError` if it is invalid."""
        envelope = cls._parse_first(memoryview(data))
        if len(envelope.data) != len(data):
            extra = len(data) - len(envelope.data)
            raise MalformedError(f"{extra} unexpected bytes after the envelope's last record")
        return envelope

    @classmethod
    def _parse_first(cls, view: memoryview) -> Self:
        if len(view) < limits.ENVELOPE_PREFIX_BYTES:
            raise MalformedError(f"envelope too short: {len(view)} bytes")
        header = Header.decode(view[: limits.ENVELOPE_HEADER_BYTES])
        end = limits.ENVELOPE_PREFIX_BYTES + limits.RECORD_BYTES * header.record_count
        if len(view) < end:
            raise MalformedError(f"truncated envelope: expected {end} bytes, got {len(view)}")
        signature = view[limits.ENVELOPE_HEADER_BYTES : limits.ENVELOPE_PREFIX_BYTES]
        return cls(header, Signature(bytes(signature)), view[:end])

    @property
    def header_bytes(self) -> bytes:
        return bytes(self.data[: limits.ENVELOPE_HEADER_BYTES])

    @property
    def header_digest(self) -> bytes:
        """The SHA-256 hash of the header, which identifies the envelope."""
        return hashlib.sha256(self.data[: limits.ENVELOPE_HEADER_BYTES]).digest()

    @property
    def signed_bytes(self) -> bytes:
        """The message that the signature covers: the domain prefix and the header."""
        return SIGNATURE_DOMAIN + self.header_bytes

    @property
    def records(self) -> memoryview:
        """The encoded records."""
        return self.data[limits.ENVELOPE_PREFIX_BYTES :]

    def record(self, index: int) -> memoryview:
        """Returns the 128-byte record at `index`.

        Raises:
            FieldError: `index` is out of range.
        """
        require_uint("record index", index, self.header.record_count - 1)
        start = limits.ENVELOPE_PREFIX_BYTES + limits.RECORD_BYTES * index
        return self.data[start : start + limits.RECORD_BYTES]

    def record_with_conts(self, index: int) -> memoryview:
        """Returns the record at `index` together with its CONT records.

        Raises:
            FieldError: `index` is out of range.
        """
        _, _, cont_count = head_fields(self.record(index))
        start = limits.RECORD_BYTES * index
        return self.records[start : start + limits.RECORD_BYTES * (1 + cont_count)]

    def heads(self) -> Iterator[HeadView]:
        """Yields each head (non-CONT) record with its CONT records, validating the structure.

        CONT hashes are not verified. See `check_cont_hashes`.

        Raises:
            MalformedError: The next record is misplaced or malformed.
        """
        records = self.records
        index, count = 0, self.header.record_count
        while index < count:
            start = limits.RECORD_BYTES * index
            kind, _, cont_count = head_fields(records, start)
            end = start + limits.RECORD_BYTES * (1 + cont_count)
            data = records[start:end]
            if cont_count > limits.MAX_CONT_COUNT or len(data) != end - start:
                raise MalformedError(f"record {index} has an invalid CONT count: {cont_count}")
            _check_group(index, kind, data)
            yield HeadView(index, kind, data)
            index += 1 + cont_count

    def check_grid(self) -> None:
        """Raises `MalformedError` if a nonce is zero or a CONT record is misplaced.

        Together with `check_cont_hashes`, this implements the grid rules of format.md section 6.
        """
        for _ in self.heads():
            pass

    def check_cont_hashes(self) -> None:
        """Raises `MalformedError` if the CONT hash stored in a record does not match its CONT
        records.
        """
        for head in self.heads():
            conts = head.data[limits.RECORD_BYTES :]
            if conts and head.data[slice(*CONT_HASH_RANGE)] != continuation_records.cont_hash(
                conts
            ):
                raise MalformedError(
                    f"the hash in record {head.index} does not match its CONT records"
                )


def _check_group(index: int, kind: int, data: memoryview) -> None:
    """Validates the nonce of one non-CONT record, and validates the CONT records that follow it."""
    if kind == Kind.CONT:
        raise MalformedError(
            f"record {index} is a continuation (CONT) record without a head record before it"
        )
    has_nonce = kind not in KINDS_WITHOUT_NONCE
    if has_nonce and not any(data[NONCE_OFFSET : limits.RECORD_BYTES]):
        raise MalformedError(f"the nonce of record {index} is all zero, which is not allowed")
    conts = data[limits.RECORD_BYTES :]
    for start in range(0, len(conts), limits.RECORD_BYTES):
        continuation_records.check(conts[start : start + limits.RECORD_BYTES])


def split_envelopes(data: bytes | memoryview) -> list[Envelope]:
    """Parses a sequence of concatenated envelopes.

    Raises:
        MalformedError: An envelope is malformed, or bytes are left over.
    """
    view = memoryview(data)
    envelopes = []
    while view:
        envelope = Envelope._parse_first(view)  # noqa: SLF001 - the same idea, one file
        envelopes.append(envelope)
        view = view[len(envelope.data) :]
    return envelopes


def seal(
    signing_key: SigningKey,
    ledger_id: LedgerId,
    envelope_id: EnvelopeId,
    valid_until_ns: TimestampNs,
    records: bytes,
    *,
    atomic: bool = False,
) -> bytes:
    """Builds and signs an envelope from encoded records.

    Args:
        signing_key: A key of the principal on whose behalf the records act.
        ledger_id: The 32-byte ledger id.
        envelope_id: A new id from `ids.new_envelope_id`. To retry, resend the same bytes.
        valid_until_ns: The expiry, at most the ledger's maximum lifetime after the id's timestamp.
        records: 1 to 8,190 encoded records of 128 bytes each.
        atomic: Whether the records succeed or fail together.

    Raises:
        FieldError: A value is out of range for its field, or there are no records.
    """
    sealer = signing_key.sealer
    if sealer is not None:
        try:
            return sealer.seal(ledger_id, envelope_id, valid_until_ns, records, atomic)
        except (OverflowError, TypeError, ValueError):
            pass  # the Python path below reports which value is invalid
    if len(records) % limits.RECORD_BYTES:
        raise FieldError(
            f"invalid length of records: {len(records)} bytes is not a multiple of "
            f"{limits.RECORD_BYTES}"
        )
    header = Header(
        ledger_id,
        signing_key.public_key,
        envelope_id,
        valid_until_ns,
        len(records) // limits.RECORD_BYTES,
        merkle.root_of(records, limits.RECORD_BYTES),
        atomic=atomic,
    ).encode()
    return b"".join((header, signing_key.sign(SIGNATURE_DOMAIN + header), records))


Wanted = tuple[SigningKey, LedgerId, EnvelopeId, TimestampNs, bytes, bool]
"""The arguments of `seal`: key, ledger id, envelope id, expiry, records, atomic."""


def seal_all(wanted: Sequence[Wanted], threads: int = 1) -> list[bytes]:
    """Builds and signs many envelopes, in parallel if the Rust core is available.

    Raises:
        FieldError: See `seal`.
    """
    if for_core := with_sealers(wanted):
        try:
            return native.core.seal_all(for_core, threads)
        except (OverflowError, TypeError, ValueError):
            pass  # the Python path below reports which value is invalid
    return [
        seal(key, ledger_id, envelope_id, valid_until_ns, records, atomic=atomic)
        for key, ledger_id, envelope_id, valid_until_ns, records, atomic in wanted
    ]


def with_sealers(
    wanted: Sequence[Wanted],
) -> "list[tuple[native.core.Sealer, bytes, bytes, int, bytes, bool]]":
    """Converts `seal` arguments to the form that the Rust core takes. Returns [] if the core cannot
    be used.
    """
    found: list[tuple[native.core.Sealer, bytes, bytes, int, bytes, bool]] = [
        (sealer, each[1], each[2], each[3], each[4], each[5])
        for each in wanted
        if (sealer := each[0].sealer) is not None
    ]
    return found if native.is_installed and len(found) == len(wanted) else []
