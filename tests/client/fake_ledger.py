"""The log and the state that fake nodes share, run by the executable specification."""

from dataclasses import dataclass
from functools import cached_property

from tests.client.fake_orders import upgrade_in
from tests.spec_rows import SpecRows

from tallystick.results import OUTCOME
from tallystick_ledger.cited_payments import Postings
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding import block
from tallystick_ledger.encoding.envelope import Envelope, HeadView, split_envelopes
from tallystick_ledger.encoding.validation import check_envelope
from tallystick_ledger.errors import MalformedError, RefusedError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import (
    SequenceNumber,
    TimestampNs,
    id_time_ns,
)
from tallystick_ledger.results import Result
from tallystick_ledger.spec.apply import apply_block
from tallystick_ledger.spec.digest import rows as all_rows
from tallystick_ledger.spec.envelopes import Outcome
from tallystick_ledger.spec.key_chains import is_in_time
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import KeyRow, KeyStatus
from tallystick_proto.transport import wire

START_NS = 1_790_000_000_000_000_000


class Clock:
    """A wall clock that is advanced manually."""

    def __init__(self) -> None:
        self.now_ns = START_NS

    def __call__(self) -> int:
        return self.now_ns

    def advance_s(self, seconds: float) -> None:
        self.now_ns += int(seconds * 1_000_000_000)


@dataclass(frozen=True)
class Committed:
    """An envelope in the log."""

    envelope: bytes
    first_sequence: int
    timestamp_ns: int
    outcome: Outcome

    @cached_property
    def parsed(self) -> Envelope:
        return Envelope.parse(self.envelope)

    @cached_property
    def heads(self) -> list[HeadView]:
        return [*self.parsed.heads()]

    @property
    def results(self) -> bytes:
        return b"".join(result.encode() for result in self.outcome.results)

    @property
    def effects(self) -> bytes:
        return b"".join(effect.encode() for effect in self.outcome.effects)


class FakeLedger:
    """The log and state, shared by all nodes of a cluster."""

    def __init__(self, genesis: Genesis, clock: Clock) -> None:
        self.genesis = genesis
        self.state = State.from_genesis(genesis)
        self.rows = SpecRows(lambda: all_rows(self.state))
        self.postings = Postings()
        self.clock = clock
        self.log: list[Committed] = []
        self.by_id: dict[tuple[bytes, bytes], Committed] = {}
        self.decisions = ()  # the signed notes of its restores
        self.watchers = []  # a callback for each open watch

    def wake_watchers(self) -> None:
        for wake in self.watchers:
            wake()

    def commit(self, envelopes: list[bytes]) -> list[Committed]:
        """Commits envelopes as one block."""
        timestamp = TimestampNs(max(self.clock(), self.state.min_timestamp_ns))
        version = self.state.log_version
        version += upgrade_in(envelopes[0], self.state) == version + 1
        data = block.build(envelopes, timestamp, self.state.next_sequence_number, version)
        applied = apply_block(self.state, data, self.postings.of(data))
        self.postings.add(data, applied.results, applied.effects, applied.effect_counts)
        committed = []
        sequence = applied.header.first_sequence
        for envelope, each in zip(envelopes, applied.envelopes, strict=True):
            offset = each.first_sequence - sequence
            entry = Committed(envelope, each.first_sequence, timestamp + offset, each.outcome)
            self.log.append(entry)
            committed.append(entry)
            principal = each.outcome.principal
            if principal is not None and each.outcome.original_first_sequence == 0:
                self.by_id[principal, entry.parsed.header.envelope_id] = entry
        self.wake_watchers()
        return committed

    def admit(self, envelope: bytes) -> Code | Committed:
        """Runs a leader's admission check. Returns OK, a rejection code, or the earlier commit."""
        try:
            parsed = check_envelope(
                envelope,
                ledger_id=self.genesis.ledger_id,
                max_lifetime_ns=self.genesis.max_lifetime_ns,
            )
        except RefusedError as error:
            return error.code
        header = parsed.header
        key = self.state.keys.get(header.signer)
        if key is None:
            return Code.UNKNOWN_SIGNER
        earlier = self.by_id.get((key.principal, header.envelope_id))
        if earlier is not None:
            return earlier if earlier.envelope[:192] == envelope[:192] else Code.ID_CONFLICT
        now_ns = max(self.clock(), self.state.min_timestamp_ns)
        if header.valid_until_ns < now_ns:
            return Code.TOO_LATE
        if id_time_ns(header.envelope_id) > now_ns + 5_000_000_000:
            return Code.ID_IN_FUTURE
        return self._check_key(key)

    def _check_key(self, key: KeyRow) -> Code:
        if key.status is not KeyStatus.ACTIVE:
            return Code.KEY_REVOKED
        return Code.OK if is_in_time(key, self.state.min_timestamp_ns) else Code.KEY_EXPIRED

    def submit(self, message: bytes) -> wire.SubmitResponse:
        """Commits the admissible envelopes as one block, and returns an outcome for each."""
        envelopes, broken = _split(message)
        verdicts = [self.admit(envelope) for envelope in envelopes]
        if Code.TOO_LATE in verdicts:
            self.tick()  # a real node only reports this once log time has passed, and advances it
        pairs = zip(envelopes, verdicts, strict=True)
        fresh = [each for each, verdict in pairs if verdict is Code.OK]
        new = iter(self.commit(fresh) if fresh else [])
        outcomes, results = [], []
        for envelope, verdict in zip(envelopes, verdicts, strict=True):
            if verdict is Code.KEY_REVOKED or verdict is Code.KEY_EXPIRED:
                rejected = _rejected_records(envelope, verdict)  # which never reach the log
                outcomes.append(OUTCOME.pack(Code.OK, 0, len(rejected), 0, 0))
                results += rejected
                continue
            if isinstance(verdict, Code) and verdict is not Code.OK:
                outcomes.append(OUTCOME.pack(verdict, 0, 0, 0, 0))
                continue
            entry = verdict if isinstance(verdict, Committed) else next(new)
            code = Code.DUPLICATE if isinstance(verdict, Committed) else entry.outcome.code
            if original := entry.outcome.original_first_sequence:
                entry = self.find_record(original) if code is Code.DUPLICATE else entry
            count = len(entry.outcome.results)
            outcomes.append(OUTCOME.pack(code, 0, count, entry.first_sequence, entry.timestamp_ns))
            results.append(entry.results)
        if broken:
            outcomes.append(OUTCOME.pack(Code.MALFORMED, 0, 0, 0, 0))
        joined = b"".join(results)
        ahead_ns = self.state.min_timestamp_ns if Code.TOO_LATE in verdicts else 0
        return wire.SubmitResponse(
            b"".join(outcomes),
            joined if any(joined) else b"",
            log_time_ns=ahead_ns if ahead_ns > self.clock() else 0,
        )

    def find(self, envelope_id: bytes, principal: bytes, reader: bytes) -> Committed | None:
        """Finds a principal's envelope. Without a principal, tries the reader's first, then any."""
        own = self.by_id.get((principal or reader, envelope_id))
        others = (each for (_, known), each in self.by_id.items() if known == envelope_id)
        return own if own is not None or principal else next(others, None)

    def find_record(self, number: SequenceNumber) -> Committed | None:
        """Returns the envelope that contains this record."""
        for entry in self.log:
            if 0 <= number - entry.first_sequence < len(entry.outcome.results):
                return entry
        return None

    def principal_of(self, entry: Committed) -> bytes | None:
        """Returns the principal whose key signed the envelope."""
        key = self.state.keys.get(entry.parsed.header.signer)
        return None if key is None else key.principal

    def tick(self) -> None:
        """Advances log time to the clock, as a leader's TICK does."""
        self.state.min_timestamp_ns = TimestampNs(max(self.clock(), self.state.min_timestamp_ns))


def _rejected_records(envelope: bytes, code: Code) -> list[bytes]:
    parsed = Envelope.parse(envelope)
    heads = {head.index for head in parsed.heads()}
    indexes = range(parsed.header.record_count)
    return [Result(code if index in heads else Code.OK).encode() for index in indexes]


def _split(message: bytes) -> tuple[list[bytes], bool]:
    try:
        return [bytes(envelope.data) for envelope in split_envelopes(message)], False
    except MalformedError:
        pass
    envelopes: list[bytes] = []
    while message:
        count = int.from_bytes(message[12:16], "little")
        first = message[: 256 + 128 * count]
        try:
            Envelope.parse(first)
        except MalformedError:
            return envelopes, True
        envelopes.append(first)
        message = message[len(first) :]
    return envelopes, False
