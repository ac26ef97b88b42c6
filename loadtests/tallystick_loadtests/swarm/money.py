"""Checks the balances of a load test's accounts against the payments that were acknowledged.

Each account starts with `FUNDS`. Every run adds a file with its net payments to the load directory,
so a directory can be used again as long as no process was killed before it completed its file.
"""

import json
import struct
import uuid
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from tallystick import Client, RowOutcome, RowStatus, SigningKey, UsageEvent
from tallystick.errors import Refused, TallystickError
from tallystick_cluster.funded_principals import FUNDS, Party
from tallystick_ledger.ids import HoldId
from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES
from tallystick_loadtests.errors import InvalidRunError, WrongMoneyError
from tallystick_loadtests.swarm.directory import LoadDirectory

# A TRANSFER record's debit account, credit account and amount, which is far below 2**64 here.
_TRANSFER: Final = struct.Struct("<8x16s16sQ80x")
_RESEND_DEADLINE_S: Final = 30.0
EVENT_METER: Final = "gpu_second"
EVENT_PRICE: Final = 7  # minor units for each


class Capture(NamedTuple):
    debit: bytes
    credit: bytes
    amount: int


class SentEvent(NamedTuple):
    """A usage event in a form that JSON can store. `account` is in hex."""

    key: str
    account: str
    model: str
    seconds: int
    occurred_at_ns: int

    def to_event(self) -> UsageEvent:
        usage = {EVENT_METER: self.seconds}
        return UsageEvent(self.key, self.account, self.model, usage, self.occurred_at_ns)


@dataclass(slots=True)
class BalanceChanges:
    """Each account's net change by acknowledged payments, and the envelopes, captures (by hold)
    and usage events without an outcome. `is_complete` is false while the process may still pay.
    """

    net: Counter[bytes] = field(default_factory=Counter)
    undecided: set[bytes] = field(default_factory=set)
    name: str = field(default_factory=lambda: f"moved-{uuid.uuid4().hex}.json")
    captures: dict[HoldId, Capture] = field(default_factory=dict)
    is_complete: bool = True
    events: set[SentEvent] = field(default_factory=set)

    def charge(
        self, client: Client, provider: Party, events: Sequence[SentEvent]
    ) -> Sequence[RowOutcome]:
        """Sends usage events. Each stays in `events` until it is paid, which counts it once."""
        revenue = provider.account_ids[-1]
        self.events.update(events)
        batch = [each.to_event() for each in events]
        rows = client.payments.meter_many(batch, revenue, signer=provider.signer).rows
        for event, row in zip(events, rows, strict=True):
            if row.status is RowStatus.PAID and event in self.events:
                self.events.remove(event)
                self.net[bytes.fromhex(event.account)] -= event.seconds * EVENT_PRICE
                self.net[revenue] += event.seconds * EVENT_PRICE
        return rows

    def captured(self, hold: HoldId, amount: int) -> None:
        debit, credit, _ = self.captures.pop(hold)
        self.net[debit] -= amount
        self.net[credit] += amount

    def paid(self, envelope: bytes) -> None:
        self.undecided.discard(envelope)
        for debit, credit, amount in _TRANSFER.iter_unpack(envelope[ENVELOPE_PREFIX_BYTES:]):
            self.net[debit] -= amount
            self.net[credit] += amount

    def write(self, directory: Path) -> None:
        net = {account.hex(): amount for account, amount in self.net.items()}
        captures = [
            [hold.hex(), each.debit.hex(), each.credit.hex(), each.amount]
            for hold, each in self.captures.items()
        ]
        undecided = [each.hex() for each in self.undecided]
        content = {
            "net": net,
            "undecided": undecided,
            "captures": captures,
            "is_complete": self.is_complete,
            "events": list(self.events),
        }
        (directory / self.name).write_text(json.dumps(content))

    @classmethod
    def read(cls, path: Path) -> "BalanceChanges":
        content = json.loads(path.read_text())
        net = Counter({bytes.fromhex(each): amount for each, amount in content["net"].items()})
        captures = {
            HoldId(bytes.fromhex(hold)): Capture(
                bytes.fromhex(debit), bytes.fromhex(credit), amount
            )
            for hold, debit, credit, amount in content.get("captures", ())
        }
        undecided = set(map(bytes.fromhex, content["undecided"]))
        events = {SentEvent(*each) for each in content.get("events", ())}
        return cls(net, undecided, path.name, captures, content.get("is_complete", True), events)


def verify_balances(load: LoadDirectory) -> int:
    """Checks each test account's balance, and returns the number of accounts.

    Envelopes and usage events without an outcome are sent again first, which executes each at most
    once. For a capture without an outcome, its hold says whether it took effect.

    Raises:
        WrongMoneyError: A balance differs from what the acknowledged transfers explain.
        InvalidRunError: The ledger could not be read, or a process has not recorded its payments.
    """
    target, net, wrong, count = load.target, Counter[bytes](), [], 0
    is_complete = True
    try:
        with Client(target.endpoints, target.genesis, tls=target.ca_pem) as client:
            for path in load.path.glob("moved-*.json"):
                movements = BalanceChanges.read(path)
                if movements.undecided or movements.captures or movements.events:
                    _resolve_unknown(client, movements)
                    _resolve_captures(client, load, movements)
                    movements.charge(client, load.population.parties[-1], [*movements.events])
                    movements.write(load.path)
                net.update(movements.net)
                is_complete &= movements.is_complete
            for party in load.population.parties:
                rows = client.accounts.get_many(party.account_ids, signer=SigningKey(party.seed))
                count += len(rows)
                for account, row in zip(party.account_ids, rows, strict=True):
                    found, expected = None if row is None else row.balance, FUNDS + net[account]
                    if found != expected:
                        wrong.append(f"account {account.hex()} has {found}, expected {expected}")
    except TallystickError as error:
        raise InvalidRunError(f"failed to check the balances of {load.path}: {error}") from error
    if wrong and not is_complete:
        raise InvalidRunError(
            f"cannot check the balances of {load.path}: a Locust process has not recorded its "
            "payments. Wait for it to end, or start again with new accounts if it was killed"
        )
    if wrong:
        raise WrongMoneyError(
            f"{len(wrong):,} of {count:,} balances differ from the transfers recorded in "
            f"{load.path}: {wrong[0]}"
        )
    return count


def _resolve_unknown(client: Client, movements: BalanceChanges) -> None:
    for envelope in list(movements.undecided):
        try:
            if client.submit(envelope, deadline_s=_RESEND_DEADLINE_S).ok:
                movements.paid(envelope)
        except Refused:
            continue
    movements.undecided.clear()


def _resolve_captures(client: Client, load: LoadDirectory, movements: BalanceChanges) -> None:
    for hold, capture in list(movements.captures.items()):
        payer = next(x for x in load.population.parties if capture.debit in x.account_ids)
        (row,) = client.holds.get([hold], signer=SigningKey(payer.seed))
        movements.captured(hold, capture.amount if row is not None and row.captured else 0)
