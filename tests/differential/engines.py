"""The specification and the kernel behind one interface, so that a test can run on both.

A named test takes the fixture `engine` of `conftest.py`; the campaign runs the two side by side.
"""

from collections.abc import Callable
from copy import copy, deepcopy
from dataclasses import dataclass
from hashlib import sha256
from itertools import cycle
from operator import itemgetter
from typing import Final, Protocol, Self, TypeVar

from tallystick_core import Applied, Kernel

from tallystick_ledger.cited_payments import Postings
from tallystick_ledger.errors import MalformedError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import (
    AccountId,
    ChannelId,
    GrantId,
    HoldId,
    MandateId,
    PublicKey,
    QuoteId,
    SequenceNumber,
)
from tallystick_ledger.spec import State, apply_block
from tallystick_ledger.spec.digest import rows as all_rows
from tallystick_ledger.spec.tables import Schedule
from tallystick_ledger.spec.tables import Table as Rows
from tallystick_ledger.state_rows import (
    STATE_DOMAIN,
    AccountRow,
    ChannelRow,
    ClaimRow,
    CorrectionRow,
    DisputeRow,
    ExchangeRow,
    GrantRow,
    HoldRow,
    KeyRow,
    LimitRow,
    MandateRow,
    QuoteRow,
    Row,
    SharesRow,
    Table,
    framed,
    split_rows,
)

_Row = TypeVar("_Row", bound=Row)


@dataclass(frozen=True, slots=True)
class Outcome:
    """The full output of applying a block.

    Attributes:
        results: 16 bytes per record.
        effects: 128 bytes per effect.
        effect_counts: One per envelope.
        leaf_hashes: One per envelope.
        envelope_codes: One per envelope, 0 if it was executed.
        originals: Per envelope, the first sequence number of the one that had consumed its id.
    """

    results: bytes
    effects: bytes
    effect_counts: tuple[int, ...]
    leaf_hashes: tuple[bytes, ...]
    envelope_codes: tuple[int, ...]
    originals: tuple[int, ...]


class Applier(Protocol):
    """The interface through which two implementations are compared."""

    def apply(self, block: bytes) -> Outcome:
        """Applies a block; raises ValueError if it does not continue the ledger."""

    def digest(self) -> bytes:
        """The state digest."""

    def tree_root(self) -> bytes:
        """The root of the log tree."""

    def position(self) -> tuple[int, int, int]:
        """Next sequence number, smallest next timestamp, leaves of the log tree."""


class Engine(Applier, Protocol):
    """One implementation of the rules, with the state of one ledger."""

    def copy(self) -> Self:
        """Returns an independent copy of the engine."""

    def account(self, account_id: bytes) -> AccountRow | None:
        """Returns an account row (table 6)."""

    def hold(self, hold_id: bytes) -> HoldRow | None:
        """Returns a hold row (table 7)."""

    def channel(self, channel_id: bytes) -> ChannelRow | None:
        """Returns a channel row (table 10)."""

    def correction(self, cited: int) -> CorrectionRow | None:
        """Returns a correction row (table 15)."""

    def disputes(self, principal: bytes) -> list[DisputeRow]:
        """Returns the disputes (table 16) in which this party is payer or payee."""

    def limits(self, principal: bytes) -> list[LimitRow]:
        """Returns the limits (table 20) on a principal's spending."""

    def mandate(self, mandate_id: bytes) -> MandateRow | None:
        """Returns a mandate row (table 17)."""

    def quote(self, quote_id: bytes) -> QuoteRow | None:
        """Returns a quote row (table 13)."""

    def claims(self, principal: bytes) -> list[ClaimRow]:
        """Returns the claims (table 30) in which this party is payer or payee, sorted by id."""

    def grant(self, grant_id: bytes) -> GrantRow | None:
        """Returns a grant row (table 18)."""

    def shares(self, hold_id: bytes) -> SharesRow | None:
        """Returns a hold's grant shares (table 19)."""

    def grants(self, principal: bytes) -> list[GrantRow]:
        """Returns the grants (table 18) in which this party is sponsor or grantee."""

    def exchange(self, quote_id: bytes) -> ExchangeRow | None:
        """Returns an exchange quote row (table 32)."""

    def key(self, public_key: bytes) -> KeyRow | None:
        """Returns a key row (table 3)."""

    def rows(self, table: Table) -> list[bytes]:
        """The rows of a table, ascending by key."""

    def is_live(self, principal: bytes, envelope_id: bytes) -> bool:
        """Whether the id is among the live ids (table 8)."""


class SpecEngine:
    """The specification in Python."""

    def __init__(self, genesis: bytes) -> None:
        self.state = State.from_genesis(Genesis.decode(genesis))
        self.postings = Postings()
        self._encoded: dict[int, tuple[tuple[Table, bytes], bytes, Row]] = {}

    def apply(self, block: bytes) -> Outcome:
        applied = apply_block(self.state, block, citations_of(self.postings, block))
        outcomes = [envelope.outcome for envelope in applied.envelopes]
        outcome = Outcome(
            results=applied.results,
            effects=applied.effects,
            effect_counts=applied.effect_counts,
            leaf_hashes=applied.leaf_hashes,
            envelope_codes=tuple(int(each.code) for each in outcomes),
            originals=tuple(each.original_first_sequence for each in outcomes),
        )
        self.postings.add(block, outcome.results, outcome.effects, outcome.effect_counts)
        return outcome

    def copy(self) -> Self:
        twin = copy(self)
        twin.state, twin.postings, twin._encoded = _twin(self.state), deepcopy(self.postings), {}
        return twin

    def digest(self) -> bytes:
        """Like `spec.digest`, but caches unchanged rows. test_blocks.py compares the two."""
        before, now = self._encoded, {}
        for row in all_rows(self.state):
            # Keep a reference to the row, so that its id() is not reused.
            now[id(row)] = before.get(id(row)) or ((row.TABLE, row.key_bytes()), framed(row), row)
        self._encoded = now
        ordered = sorted(now.values(), key=itemgetter(0))
        framed_rows = b"".join(encoded for _, encoded, _ in ordered)
        return sha256(STATE_DOMAIN + self.state.ledger_id + framed_rows).digest()

    def tree_root(self) -> bytes:
        return self.state.log.root()

    def position(self) -> tuple[int, int, int]:
        state = self.state
        return state.next_sequence_number, state.min_timestamp_ns, state.log.size

    def account(self, account_id: bytes) -> AccountRow | None:
        return self.state.accounts.get(AccountId(account_id))

    def hold(self, hold_id: bytes) -> HoldRow | None:
        return self.state.holds.get(HoldId(hold_id))

    def channel(self, channel_id: bytes) -> ChannelRow | None:
        return self.state.channels.get(ChannelId(channel_id))

    def correction(self, cited: int) -> CorrectionRow | None:
        return self.state.corrections.get(SequenceNumber(cited))

    def disputes(self, principal: bytes) -> list[DisputeRow]:
        def is_party(row: DisputeRow) -> bool:
            accounts = (row.payer_account, row.payee_account)
            return principal in [self.state.accounts[account].owner for account in accounts]

        return sorted(filter(is_party, self.state.disputes), key=lambda row: row.cited)

    def limits(self, principal: bytes) -> list[LimitRow]:
        rows = self.state.limits.members(principal)
        return sorted(rows, key=lambda row: row.limit_key)

    def mandate(self, mandate_id: bytes) -> MandateRow | None:
        return self.state.mandates.get(MandateId(mandate_id))

    def quote(self, quote_id: bytes) -> QuoteRow | None:
        return self.state.quotes.get(QuoteId(quote_id))

    def claims(self, principal: bytes) -> list[ClaimRow]:
        def is_party(row: ClaimRow) -> bool:
            accounts = (row.payer_account, row.payee_account)
            return principal in [self.state.accounts[account].owner for account in accounts]

        return sorted(filter(is_party, self.state.claims), key=lambda row: row.claim)

    def grant(self, grant_id: bytes) -> GrantRow | None:
        return self.state.grants.get(GrantId(grant_id))

    def shares(self, hold_id: bytes) -> SharesRow | None:
        return self.state.shares.get(HoldId(hold_id))

    def grants(self, principal: bytes) -> list[GrantRow]:
        def is_party(row: GrantRow) -> bool:
            return principal in (row.grantee, self.state.accounts[row.pool_account].owner)

        return sorted(filter(is_party, self.state.grants), key=lambda row: row.grant)

    def exchange(self, quote_id: bytes) -> ExchangeRow | None:
        return self.state.exchanges.get(QuoteId(quote_id))

    def key(self, public_key: bytes) -> KeyRow | None:
        return self.state.keys.get(PublicKey(public_key))

    def rows(self, table: Table) -> list[bytes]:
        own = [row for row in all_rows(self.state) if row.TABLE is table]
        return [row.encode() for row in sorted(own, key=lambda row: row.key_bytes())]

    def is_live(self, principal: bytes, envelope_id: bytes) -> bool:
        return self.state.live_ids.find((principal, envelope_id)) is not None


class KernelEngine:
    """The kernel in Rust."""

    def __init__(
        self, genesis: bytes, kernel: Kernel | None = None, postings: Postings | None = None
    ) -> None:
        self._genesis = genesis
        self.postings = Postings() if postings is None else postings
        self.kernel = Kernel(genesis) if kernel is None else kernel
        self._keeps_postings = True
        # the number of voucher verification threads must not matter
        self._threads = cycle((1, 2, 3))

    def apply(self, block: bytes) -> Outcome:
        cited = citations_of(self.postings, block)
        applied = self.kernel.apply(block, next(self._threads), cited)
        rows = [applied.envelopes[at : at + 48] for at in range(0, len(applied.envelopes), 48)]
        counts, hashes = applied.effect_counts, applied.leaf_hashes
        _require_consistent(applied)
        effect_counts = tuple(_u(counts[at : at + 4]) for at in range(0, len(counts), 4))
        if self._keeps_postings:
            self.postings.add(block, applied.results, applied.effects, effect_counts)
        return Outcome(
            results=applied.results,
            effects=applied.effects,
            effect_counts=effect_counts,
            leaf_hashes=tuple(hashes[at : at + 32] for at in range(0, len(hashes), 32)),
            envelope_codes=tuple(_u(row[12:14]) for row in rows),
            originals=tuple(_u(row[16:24]) for row in rows),
        )

    def copy(self) -> Self:
        twin = self.restarted()
        twin.postings = deepcopy(self.postings)
        return twin

    def share(self, postings: Postings) -> None:
        """Takes citations from another engine, which applies each block before this one."""
        self.postings, self._keeps_postings = postings, False

    def digest(self) -> bytes:
        return self.kernel.state_digest()

    def tree_root(self) -> bytes:
        return self.kernel.status().tree_root

    def position(self) -> tuple[int, int, int]:
        status = self.kernel.status()
        return status.next_sequence, status.min_next_timestamp_ns, status.tree_size

    def account(self, account_id: bytes) -> AccountRow | None:
        return self._row(AccountRow, account_id)

    def hold(self, hold_id: bytes) -> HoldRow | None:
        return self._row(HoldRow, hold_id)

    def channel(self, channel_id: bytes) -> ChannelRow | None:
        return self._row(ChannelRow, channel_id)

    def correction(self, cited: int) -> CorrectionRow | None:
        return self._row(CorrectionRow, cited.to_bytes(8, "little"))

    def disputes(self, principal: bytes) -> list[DisputeRow]:
        return self._listed(DisputeRow, principal)

    def limits(self, principal: bytes) -> list[LimitRow]:
        return self._listed(LimitRow, principal)

    def mandate(self, mandate_id: bytes) -> MandateRow | None:
        return self._row(MandateRow, mandate_id)

    def quote(self, quote_id: bytes) -> QuoteRow | None:
        return self._row(QuoteRow, quote_id)

    def claims(self, principal: bytes) -> list[ClaimRow]:
        return self._listed(ClaimRow, principal)

    def grant(self, grant_id: bytes) -> GrantRow | None:
        return self._row(GrantRow, grant_id)

    def shares(self, hold_id: bytes) -> SharesRow | None:
        return self._row(SharesRow, hold_id)

    def grants(self, principal: bytes) -> list[GrantRow]:
        return self._listed(GrantRow, principal)

    def exchange(self, quote_id: bytes) -> ExchangeRow | None:
        return self._row(ExchangeRow, quote_id)

    def key(self, public_key: bytes) -> KeyRow | None:
        return self._row(KeyRow, public_key)

    def _row(self, row_type: type[_Row], key: bytes) -> _Row | None:
        row = self.kernel.row(row_type.TABLE, key)
        return None if row is None else row_type.decode(row)

    def _listed(self, row_type: type[_Row], principal: bytes) -> list[_Row]:
        rows, _ = self.kernel.page(row_type.TABLE, Table.PRINCIPAL, principal, b"", 1000)
        return [row_type.decode(row) for row in row_type.split(rows)]

    def rows(self, table: Table) -> list[bytes]:
        return [row for number, row in split_rows(self.kernel.state_rows()) if number == table]

    def is_live(self, principal: bytes, envelope_id: bytes) -> bool:
        return self.kernel.live_id(principal, envelope_id) is not None

    def restarted(self) -> Self:
        """Returns a copy of the engine, restored from a snapshot."""
        chunks: list[bytes] = []
        self.kernel.snapshot().checkpoint().write_to(chunks.append, 4_096)
        kernel = Kernel.restore(self._genesis, b"".join(chunks))
        restarted = type(self)(self._genesis, kernel, self.postings)
        restarted._keeps_postings = self._keeps_postings
        return restarted


def _twin(state: State) -> State:
    """Copies the rows into new tables whose functions refer to the new state."""
    twin = State(state.genesis)
    for name, value in vars(state).items():
        if isinstance(value, Rows):
            rows = getattr(twin, name)
            rows._rows, rows._aliases = dict(value._rows), dict(value._aliases)
            rows._groups = {group: dict(keys) for group, keys in value._groups.items()}
        elif isinstance(value, Schedule):
            getattr(twin, name)._entries = list(value._entries)
        elif name != "journal":
            setattr(twin, name, copy(value))
    return twin


def citations_of(postings: Postings, block: bytes) -> bytes:
    """Returns a block's citations, or none for invalid bytes, which the engine must reject."""
    try:
        return postings.of(block)
    except MalformedError:
        return b""


def _require_consistent(applied: Applied) -> None:
    """Checks that the redundant outputs, which the kernel gives for speed, agree."""
    sparse = applied.sparse_results
    spread = bytearray(16 * applied.record_count)
    for at in range(0, len(sparse), 20):
        index = _u(sparse[at : at + 4])
        spread[16 * index : 16 * index + 16] = sparse[at + 4 : at + 20]
    if bytes(spread) != applied.results:
        raise AssertionError("sparse_results are not the results")
    if applied.plain != (not any(applied.results) and not applied.effects):
        raise AssertionError("plain is wrong")
    broken = applied.record_count * 16 != len(applied.results)
    if broken or len(applied.leaf_hashes) != 32 * applied.envelope_count:
        raise AssertionError("lengths do not fit the counts")


def _u(data: bytes) -> int:
    return int.from_bytes(data, "little")


ENGINES: Final[dict[str, Callable[[bytes], Engine]]] = {"spec": SpecEngine, "kernel": KernelEngine}
