"""Signed receipts, which prove a record and its result to anyone with the genesis.

A receipt is a C2SP tlog-proof whose extra line holds the contents of the leaf:

    genesis ──▶ node keys ──▶ checkpoint ──▶ log tree ──▶ leaf ┬▶ header, signature ──▶ record
                                                               ├▶ results root ──────▶ its result
                                                               └▶ effects root ──────▶ its effects

`SignedReceipt.verify` follows these arrows and needs only the genesis: no network, clock or node.
It proves that the log contains this record, signed by this key, at this position and time, with
this outcome. It does not prove who owns the key, which requires an audit of the whole log. Nor does
it rule out further effects of the record, unless it shows all effects of the envelope.

Sources: https://c2sp.org/tlog-proof; format.md section 17.
"""

import base64
import struct
from dataclasses import dataclass, replace
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.envelope import SIGNATURE_DOMAIN, Header
from tallystick_ledger.errors import FieldError, LedgerError, ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import SequenceNumber, TimestampNs
from tallystick_ledger.proofs import checkpoints, merkle
from tallystick_ledger.proofs.checkpoints import Endorsement
from tallystick_ledger.proofs.leaf import Leaf
from tallystick_ledger.proofs.signed_notes import Note, to_base64
from tallystick_ledger.records.base import CONT_HASH_RANGE
from tallystick_ledger.records.kinds import Kind
from tallystick_ledger.results import Effect, Result
from tallystick_ledger.signing import keys

FIRST_LINE: Final = "c2sp.org/tlog-proof@v1"
MAGIC: Final = b"TSP1"
FORMAT_VERSION: Final = 1

# magic, format, CONTs; index of the record; effects shown, effects of the envelope
_EXTRA: Final = struct.Struct("<4sHHIII")
FIXED_BYTES: Final = _EXTRA.size + limits.LEAF_BYTES + limits.RECORD_BYTES
_POSITION: Final = struct.Struct("<I")
_EFFECT_INDEX: Final = slice(4, 8)

Path = tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class ProvedEffect:
    """A 128-byte effect, with its inclusion proof (leaf to root) in the Merkle tree of the
    envelope's effects.

    `position` is its index among the envelope's effects.
    """

    position: int
    data: bytes
    path: Path


@dataclass(frozen=True, slots=True)
class SignedReceipt:
    """An offline-verifiable proof that a record is in the ledger, with its result.

    Do not trust the contents before calling `verify`.

    Attributes:
        leaf: The envelope's log leaf.
        leaf_index: The envelope's zero-based position in the log.
        log_path: Inclusion proof from the leaf to the checkpoint's root.
        record_index: The record's index in its envelope.
        record: The encoded record, including any CONT records.
        record_path: Inclusion proof from the record to the header's records root.
        result: The 16-byte result.
        result_path: Inclusion proof from the result to the leaf's results root.
        effects: The proved effects, in order.
        effect_count: The total number of effects of the envelope.
        checkpoint: The checkpoint, signed by at least one node.
    """

    leaf: Leaf
    leaf_index: int
    log_path: Path
    record_index: int
    record: bytes
    record_path: Path
    result: bytes
    result_path: Path
    effects: tuple[ProvedEffect, ...]
    effect_count: int
    checkpoint: Note

    @property
    def sequence(self) -> SequenceNumber:
        return SequenceNumber(self.leaf.first_sequence + self.record_index)

    @property
    def timestamp_ns(self) -> TimestampNs:
        """The record's timestamp in log time."""
        return TimestampNs(self.leaf.timestamp_ns + self.record_index)

    @property
    def header(self) -> Header:
        """The header of the envelope that contains the record.

        Raises:
            MalformedError: The header is invalid.
        """
        return Header.decode(self.leaf.header)

    @property
    def outcome(self) -> Result:
        return Result.decode(self.result)

    def decoded_effects(self) -> tuple[Effect, ...]:
        return tuple(Effect.decode(effect.data) for effect in self.effects)

    def with_checkpoint(self, note: Note) -> Self:
        """Returns a copy with different signatures on the same checkpoint.

        Raises:
            FieldError: `note` is a different checkpoint.
        """
        if note.text != self.checkpoint.text:
            raise FieldError("the signed checkpoint differs from the receipt's checkpoint")
        return replace(self, checkpoint=note)

    def encode(self) -> str:
        """Returns the receipt as text in the C2SP tlog-proof format."""
        head, conts = self.record[: limits.RECORD_BYTES], self.record[limits.RECORD_BYTES :]
        cont_count = len(conts) // limits.RECORD_BYTES
        counts = (self.record_index, len(self.effects), self.effect_count)
        extra = [
            _EXTRA.pack(MAGIC, FORMAT_VERSION, cont_count, *counts),
            self.leaf.encode(),
            head,
            conts,
            *self.record_path,
            self.result,
            *self.result_path,
        ]
        for effect in self.effects:
            extra += [_POSITION.pack(effect.position), effect.data, *effect.path]
        lines = [
            FIRST_LINE,
            f"extra {to_base64(b''.join(extra))}",
            f"index {self.leaf_index}",
            *(to_base64(step) for step in self.log_path),
        ]
        return "\n".join(lines) + "\n\n" + self.checkpoint.encode()

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parses a receipt without verifying it, raising `ProofError` if it is malformed."""
        proof, separator, note = text.partition("\n\n")
        lines = proof.split("\n")
        if not separator or len(lines) < 3 or lines[0] != FIRST_LINE:
            raise ProofError(
                f"invalid receipt: expected the line {FIRST_LINE}, then lines that start with "
                "`extra` and `index`"
            )
        extra, index = (
            _parse_line_value(line, name)
            for line, name in zip(lines[1:3], ("extra", "index"), strict=True)
        )
        try:
            receipt = cls._read(
                _ByteReader(base64.b64decode(extra, validate=True)),
                int(index),
                tuple(base64.b64decode(line, validate=True) for line in lines[3:]),
                Note.parse(note),
            )
        except ProofError:
            raise
        except (LedgerError, ValueError) as error:
            raise ProofError(f"invalid receipt: {error}") from error
        if receipt.encode() != text:
            raise ProofError("the receipt is not in canonical form")
        return receipt

    @classmethod
    def _read(cls, extra: "_ByteReader", leaf_index: int, log_path: Path, checkpoint: Note) -> Self:
        magic, version, cont_count, record_index, shown, effect_count = _EXTRA.unpack(
            extra.take(_EXTRA.size)
        )
        if magic != MAGIC or version != FORMAT_VERSION:
            raise ProofError(
                "invalid receipt: wrong magic number or format version in its `extra` line"
            )
        if cont_count > limits.MAX_CONT_COUNT or shown > limits.MAX_PROVED_EFFECTS:
            raise ProofError("invalid receipt: too many CONT records or effects")
        leaf = Leaf.decode(extra.take(limits.LEAF_BYTES))
        steps = merkle.path_length(record_index, leaf.record_count)
        record = extra.take(limits.RECORD_BYTES * (1 + cont_count))
        record_path = extra.path(steps)
        result, result_path = extra.take(limits.RESULT_BYTES), extra.path(steps)
        effects = tuple(extra.effect(effect_count) for _ in range(shown))
        if extra.remaining:
            raise ProofError(
                f"invalid receipt: {extra.remaining} unexpected bytes after the last effect"
            )
        return cls(
            leaf,
            leaf_index,
            log_path,
            record_index,
            record,
            record_path,
            result,
            result_path,
            effects,
            effect_count,
            checkpoint,
        )

    def verify(self, genesis: Genesis, roster: Membership | None = None) -> Endorsement:
        """Verifies the receipt's proofs and signatures and returns which nodes signed.

        Args:
            genesis: The ledger's genesis, from a trusted source.
            roster: The membership that may sign, or None for the genesis nodes.

        Returns:
            The checkpoint's signers. Call `require` on the result to enforce a quorum, and that
            the ledger has executed the record.

        Raises:
            ProofError: Verification failed.
        """
        self._check_record(genesis)
        self._check_outcome()
        endorsement = checkpoints.check(self.checkpoint, genesis, roster)
        tree = endorsement.checkpoint
        leaf_hash = self.leaf.leaf_hash()
        merkle.verify_inclusion(leaf_hash, self.leaf_index, tree.size, self.log_path, tree.root)
        return replace(endorsement, code=self.outcome.code)

    def _check_record(self, genesis: Genesis) -> None:
        try:
            header = self.header
        except LedgerError as error:
            raise ProofError(f"the receipt's envelope header is invalid: {error}") from error
        if header.ledger_id != genesis.ledger_id:
            raise ProofError("the receipt's envelope is for a different ledger")
        if header.record_count != self.leaf.record_count:
            raise ProofError(
                "the receipt's Merkle leaf and envelope header have different record counts"
            )
        signed = SIGNATURE_DOMAIN + self.leaf.header
        if not keys.is_valid_signature(header.signer, signed, self.leaf.signature):
            raise ProofError("the envelope's signature is invalid")
        head, conts = self.record[: limits.RECORD_BYTES], self.record[limits.RECORD_BYTES :]
        self._verify_inclusion(head, self.record_path, header.records_root)
        if int.from_bytes(head[:2], "little") == Kind.CONT:
            raise ProofError(
                "the receipt is for a continuation (CONT) record instead of the head record that "
                "it continues"
            )
        if int.from_bytes(head[4:6], "little") * limits.RECORD_BYTES != len(conts):
            raise ProofError("the receipt's CONT records do not match the record's CONT count")
        if conts and head[slice(*CONT_HASH_RANGE)] != continuation_records.cont_hash(conts):
            raise ProofError("the receipt's CONT records do not match the hash in the record")

    def _check_outcome(self) -> None:
        self._verify_inclusion(self.result, self.result_path, self.leaf.results_root)
        # Nothing else ties the count to the leaf when no effect is shown.
        if (self.effect_count == 0) != (self.leaf.effects_root == merkle.EMPTY_ROOT):
            raise ProofError(
                "the receipt's number of balance effects does not match the Merkle root of its "
                "effects"
            )
        last = -1
        for effect in self.effects:
            if int.from_bytes(effect.data[_EFFECT_INDEX], "little") != self.record_index:
                raise ProofError("an effect in the receipt belongs to a different record")
            if effect.position <= last:
                raise ProofError("the receipt's effects are duplicated or out of order")
            last = effect.position
            merkle.verify_inclusion(
                merkle.leaf_hash(effect.data),
                effect.position,
                self.effect_count,
                effect.path,
                self.leaf.effects_root,
            )

    def _verify_inclusion(self, data: bytes, path: Path, root: bytes) -> None:
        leaf_hash = merkle.leaf_hash(data)
        merkle.verify_inclusion(leaf_hash, self.record_index, self.leaf.record_count, path, root)


class _ByteReader:
    """A sequential reader for the binary `extra` data of a receipt."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    @property
    def remaining(self) -> int:
        return len(self._data) - self._at

    def take(self, count: int) -> bytes:
        """Reads the next `count` bytes, raising `ProofError` if too few remain."""
        if count > self.remaining:
            raise ProofError("invalid receipt: its `extra` line is truncated")
        self._at += count
        return self._data[self._at - count : self._at]

    def path(self, steps: int) -> Path:
        return tuple(self.take(limits.HASH_BYTES) for _ in range(steps))

    def effect(self, effect_count: int) -> ProvedEffect:
        (position,) = _POSITION.unpack(self.take(_POSITION.size))
        data = self.take(limits.EFFECT_BYTES)
        return ProvedEffect(position, data, self.path(merkle.path_length(position, effect_count)))


def _parse_line_value(line: str, name: str) -> str:
    """Returns the value of a `name value` line.

    Raises:
        ProofError: The line does not start with `name`.
    """
    found, separator, value = line.partition(" ")
    if found != name or not separator:
        raise ProofError(f"invalid receipt: expected the line {line[:80]!r} to start with {name}")
    return value
