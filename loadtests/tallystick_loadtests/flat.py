"""Tests that the state stops growing under steady traffic over simulated months.

Usage:

    python -m tallystick_loadtests.flat --records 10000000

The test applies blocks of mixed records to one kernel, without a cluster: transfers, some with
idempotency keys; captured and expiring holds; channels with vouchers; refunds and disputes. Log
time advances a few hours per block. Rows are pruned by log time, at the latest after
`CORRECTION_WINDOW_NS`, so the state's size must be constant from then on.

It prints the state's rows and bytes and the process's resident memory for each tenth of the run. It
exits with 1 if the state keeps growing or a record fails.
"""

import json
import sys
from array import array
from collections import Counter
from dataclasses import asdict, dataclass, field
from hashlib import shake_256
from typing import Annotated, Final

import psutil
import typer
from rich.console import Console
from rich.table import Table as Drawn
from tallystick_core import Kernel, cited_sequences

from tallystick import Signer
from tallystick.building.draft import Draft
from tallystick.environment import Environment
from tallystick_ledger.cited_payments import Citation
from tallystick_ledger.encoding import block
from tallystick_ledger.encoding.bulk import captures, reserves, transfers, vouchers
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.ids import (
    AccountId,
    Amount,
    ChannelId,
    PrincipalId,
    SequenceNumber,
    TimestampNs,
    UnitId,
    operator_principal,
)
from tallystick_ledger.limits import COMMITMENT_BYTES, CORRECTION_WINDOW_NS
from tallystick_ledger.records import (
    Account,
    AccountOperation,
    CaptureSource,
    Channel,
    ChannelClose,
    CorrectionReason,
    Dispute,
    DisputeAnswer,
    Issue,
    Key,
    KeyOperation,
    Principal,
    PrincipalType,
    Record,
    Refund,
    Scope,
    Unit,
)
from tallystick_ledger.signing.keys import SigningKey, prove_possession
from tallystick_ledger.signing.vouchers import sign_voucher
from tallystick_ledger.state_rows import Table, split_rows
from tallystick_loadtests.errors import BenchError
from tallystick_loadtests.hardware_probes import git_commit

PARTS: Final = 10
DAYS: Final = 400
# Records per block. About 1 % of them leave something open at the end of the block.
TRANSFERS: Final = 4_000
REFERENCED: Final = 400
HOLDS: Final = 1_600
CAPTURED: Final = 1_500
CHANNELS: Final = 20
VOUCHERS: Final = 10
REFUNDS: Final = 100
DISPUTES: Final = 50
# Tolerated growth between samples, since samples do not align exactly with blocks.
SLACK: Final = 0.01
DISPUTE_DAYS: Final = 60  # longer than the log time between two blocks
FUNDS: Final = 10**15
START_NS: Final = 1_800_000_000 * 10**9
DAY_NS: Final = 86_400 * 10**9
HOLD_NS: Final = 3_600 * 10**9
LIFETIME_S: Final = 590
MIB: Final = 1 << 20

app = typer.Typer(add_completion=False)


class RecordFailedError(BenchError):
    """A record was rejected, or the state violates an invariant."""


@dataclass(frozen=True, slots=True)
class StateSize:
    """The size of the state after one tenth of the run.

    `records` and `log_days` count from the start. `rows` is by table, `state_bytes` is their size
    as hashed for the digest, and `rss_bytes` is this process's.
    """

    records: int
    log_days: float
    rows: dict[str, int]
    row_count: int
    state_bytes: int
    rss_bytes: int


@dataclass(frozen=True, slots=True)
class StateGrowthResult:
    parts: list[StateSize]
    is_flat: bool
    git_commit: str


@dataclass(slots=True)
class RecordGenerator:
    """Generates a deterministic mix of records and applies it directly to a kernel."""

    kernel: Kernel
    genesis: Genesis
    operator: Signer
    now_ns: int = START_NS
    records: int = 0
    _drawn: int = 0
    _drafts: list[Draft] = field(default_factory=list)
    # (first sequence number, timestamp) of the last two blocks' transfers, newest last.
    _paid: list[tuple[int, int]] = field(default_factory=list)
    payer: Signer = field(init=False)
    payee: Signer = field(init=False)
    accounts: tuple[AccountId, AccountId] = field(init=False)
    channel_key: SigningKey = field(init=False)

    @classmethod
    def begin(cls) -> "RecordGenerator":
        """Creates a ledger with a payer, a payee and a funded account."""
        operator, node, cosigner = (SigningKey(bytes([seed]) * 32) for seed in (1, 2, 6))
        genesis = Genesis(
            random_bytes=b"\x07" * 32,
            origin="tallystick.local/flat",
            operators=[operator.public_key],
            nodes=[GenesisNode(1, b"\x01" * 32, node.public_key, cosigner.public_key)],
        )
        signer = Signer(operator, operator_principal(genesis.ledger_id, 0))
        made = cls(Kernel(genesis.encode()), genesis, signer)
        made._populate()
        return made

    def _populate(self) -> None:
        self.payer, self.payee = self._register_principal(3), self._register_principal(4)
        self.channel_key = SigningKey(b"\x05" * 32)
        record = Unit("FLAT", 0, self.payer.principal)
        unit = UnitId(self._add(self.operator, record))
        self.accounts = (self._open_account(self.payer, unit), self._open_account(self.payee, unit))
        possession = prove_possession(
            self.channel_key, self.genesis.ledger_id, self.payer.principal
        )
        own = Key(
            KeyOperation.ADD,
            self.channel_key.public_key,
            self.payer.principal,
            Scope.CHANNEL,
            possession,
        )
        self._add(self.payer, own, Issue(unit, self.accounts[0], Amount(FUNDS)))
        self.apply()

    def _register_principal(self, seed: int) -> Signer:
        key, draft = SigningKey(bytes([seed]) * 32), self._draft(self.operator)
        principal = PrincipalId(draft.next_id())
        possession = prove_possession(key, self.genesis.ledger_id, principal)
        draft.add(Principal(PrincipalType.SERVICE, key.public_key, possession, principal))
        self._drafts.append(draft)
        return Signer(key, principal)

    def _open_account(self, owner: Signer, unit: UnitId) -> AccountId:
        return AccountId(self._add(owner, Account(AccountOperation.OPEN, unit)))

    # -- a block ---------------------------------------------------------------------------------

    def block(self) -> None:
        """Applies one block of transfers, holds, channels, refunds and disputes."""
        payer, payee = self.accounts
        first = self.kernel.status().next_sequence
        draft = self._draft(self.payer)
        expires = array("Q", [self.now_ns + HOLD_NS]) * HOLDS
        count = TRANSFERS - REFERENCED
        for records in (
            transfers(payer * count, payee * count, _ones(count), self._random(16 * count)),
            transfers(
                payer * REFERENCED,
                payee * REFERENCED,
                _ones(REFERENCED),
                self._random(16 * REFERENCED),
                self._random(16 * REFERENCED),
                unique=True,
            ),
            reserves(payer * HOLDS, payee * HOLDS, _ones(HOLDS), expires, self._random(16 * HOLDS)),
        ):
            draft.add_encoded(records)
        holds = [draft.id_at(TRANSFERS + place) for place in range(CAPTURED)]
        channel = Channel(payer, payee, VOUCHERS, HOLD_NS, self.channel_key.public_key)
        channels = [ChannelId(draft.add_creating(channel)) for _ in range(CHANNELS)]
        self._drafts.append(draft)
        self._queue_payee_records(holds, channels)
        self._dispute()
        self.apply()
        self._paid = [*self._paid, (first, self.now_ns)][-2:]

    def _queue_payee_records(self, holds: list[bytes], channels: list[ChannelId]) -> None:
        """Queues the payee's captures, vouchers, refunds and dispute responses."""
        nonces = self._random(16 * len(holds))
        source = CaptureSource.PROVIDER_REPORTED
        draft = self._draft(self.payee)
        draft.add_encoded(captures(b"".join(holds), _ones(len(holds)), source, nonces, final=True))
        ledger_id, commitment = self.genesis.ledger_id, bytes(COMMITMENT_BYTES)
        for channel in channels:
            sums = range(1, VOUCHERS + 1)
            signed = [
                sign_voucher(self.channel_key, ledger_id, channel, each, commitment)
                for each in sums
            ]
            draft.add_encoded(
                vouchers(channel * VOUCHERS, sums, commitment * VOUCHERS, b"".join(signed))
            )
            draft.add(ChannelClose(channel))
        if self._paid:
            first, _ = self._paid[-1]
            for place in range(REFUNDS):
                draft.add(Refund(SequenceNumber(first + place), 1, CorrectionReason.GOODWILL))
        if len(self._paid) > 1:
            first, _ = self._paid[0]
            for place in range(DISPUTES):
                disputed = SequenceNumber(first + REFUNDS + place)
                draft.add(DisputeAnswer(disputed, Amount(place % 2)))
        self._drafts.append(draft)

    def _dispute(self) -> None:
        if not self._paid:
            return
        first, _ = self._paid[-1]
        deadline = TimestampNs(self.now_ns + DISPUTE_DAYS * DAY_NS)
        disputed = [
            Dispute(SequenceNumber(first + REFUNDS + place), 1, CorrectionReason.SERVICE, deadline)
            for place in range(DISPUTES)
        ]
        self._add(self.payer, *disputed)

    def apply(self) -> None:
        """Applies the queued envelopes as one block, raising an error if a record fails."""
        status = self.kernel.status()
        timestamp = TimestampNs(max(self.now_ns, status.min_next_timestamp_ns))
        first = SequenceNumber(status.next_sequence)
        data = block.build([each.seal().envelope for each in self._drafts], timestamp, first)
        applied = self.kernel.apply(data, 1, self._citations(data))
        self._drafts.clear()
        if any(applied.sparse_results):
            codes = Counter(
                int.from_bytes(applied.sparse_results[at + 4 : at + 6], "little")
                for at in range(0, len(applied.sparse_results), 20)
            )
            # The effects of captures and vouchers have the amounts that they paid.
            if set(codes) - {0}:
                raise RecordFailedError(
                    f"records were rejected with these result codes: {dict(codes)}"
                )
        self.records += applied.record_count

    def _citations(self, data: bytes) -> bytes:
        """Returns the citations for a block's refunds and disputes.

        Only transfers of 1 minor unit from the last two blocks are ever cited.
        """
        found = []
        for sequence in memoryview(cited_sequences(data)).cast("Q"):
            first, at_ns = next(each for each in reversed(self._paid) if each[0] <= sequence)
            paid_at_ns = TimestampNs(at_ns + sequence - first)
            cited = Citation(SequenceNumber(sequence), paid_at_ns, *self.accounts, Amount(1))
            found.append(cited.encode())
        return b"".join(found)

    # -- making records --------------------------------------------------------------------------

    def _draft(self, signer: Signer) -> Draft:
        machine = Environment(lambda: self.now_ns, self._random)
        return Draft(self.genesis.ledger_id, signer, LIFETIME_S, machine)

    def _add(self, signer: Signer, *records: Record) -> bytes:
        """Queues an envelope and returns the id of the object that its first record creates."""
        draft = self._draft(signer)
        for record in records:
            draft.add(record)
        self._drafts.append(draft)
        return draft.id_at(0)

    def _random(self, length: int) -> bytes:
        """Returns deterministic pseudo-random bytes."""
        self._drawn += 1
        return shake_256(self._drawn.to_bytes(8, "little")).digest(length) if length else b""


def measure(records: int, days: int = DAYS) -> StateGrowthResult:
    """Applies `records` records over `days` of log time and samples the state's size.

    Raises:
        RecordFailedError: A record was rejected, or an invariant was violated.
    """
    traffic = RecordGenerator.begin()
    traffic.block()
    a_block = traffic.records
    traffic.now_ns += HOLD_NS
    traffic.block()
    a_block = traffic.records - a_block
    step_ns = days * DAY_NS * a_block // records
    process = psutil.Process()
    parts: list[StateSize] = []
    while len(parts) < PARTS:
        traffic.now_ns += step_ns
        traffic.block()
        if traffic.records >= records * (len(parts) + 1) // PARTS:
            parts.append(_measure_interval(traffic, process))
    problems = traffic.kernel.verify_invariants()
    if problems:
        raise RecordFailedError(f"state invariant violated: {problems[0]}")
    return StateGrowthResult(parts, is_flat(parts), git_commit())


def is_flat(parts: list[StateSize]) -> bool:
    """Returns whether the state grew by at most 1 % after the first 90 days, the period in which
    payments can be refunded.
    """
    settled = [part for part in parts if part.log_days * DAY_NS > CORRECTION_WINDOW_NS]
    if len(settled) < 2:
        return False
    first = settled[0]
    return all(
        part.row_count <= first.row_count * (1 + SLACK)
        and part.state_bytes <= first.state_bytes * (1 + SLACK)
        for part in settled[1:]
    )


def _measure_interval(traffic: RecordGenerator, process: psutil.Process) -> StateSize:
    rows, size = _row_counts(traffic.kernel.state_rows())
    return StateSize(
        traffic.records,
        round((traffic.now_ns - START_NS) / DAY_NS, 1),
        rows,
        sum(rows.values()),
        size,
        process.memory_info().rss,
    )


def _row_counts(data: bytes) -> tuple[dict[str, int], int]:
    """Returns the row count of each table in a state dump, and the dump's size."""
    counts = Counter(table for table, _ in split_rows(data))
    return {Table(table).name.lower(): count for table, count in sorted(counts.items())}, len(data)


def _ones(count: int) -> "array[int]":
    return array("Q", [1]) * count


def _print(found: StateGrowthResult) -> None:
    drawn = Drawn()
    columns = ("records", "log days", "rows", "state MiB", "RSS MiB")
    for column in columns:
        drawn.add_column(column, justify="right", no_wrap=True)
    for part in found.parts:
        drawn.add_row(
            f"{part.records:,}",
            f"{part.log_days:,.0f}",
            f"{part.row_count:,}",
            f"{part.state_bytes / MIB:.2f}",
            f"{part.rss_bytes / MIB:.0f}",
        )
    Console().print(drawn)
    last = found.parts[-1]
    rows = ", ".join(f"{count:,} {name}" for name, count in last.rows.items() if count > 10)
    sys.stdout.write(f"At the end: {rows}.\n")
    sys.stdout.write(
        f"{last.records:,} records; the state {'stays flat' if found.is_flat else 'GROWS'}.\n"
    )


@app.command()
def main(
    records: Annotated[
        int, typer.Option(min=100_000, help="Number of records to apply.")
    ] = 10_000_000,
    days: Annotated[
        int, typer.Option(min=200, help="Number of days of log time to simulate.")
    ] = DAYS,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
) -> None:
    """Check that the ledger's state stops growing under steady traffic."""
    found = measure(records, days)
    if as_json:
        sys.stdout.write(json.dumps(asdict(found)) + "\n")
    else:
        _print(found)
    if not found.is_flat:
        raise typer.Exit(1)


if __name__ == "__main__":
    app()
