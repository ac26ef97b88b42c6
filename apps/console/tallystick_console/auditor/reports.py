"""What the auditor's pages show: totals that are compared with the ledger, and the audit log.

Nodes log every read of an AUDIT key, and drop the oldest entries when that log is full. So one
update takes a few reads, and one more for 1,000 grants or accounts with credit.
"""

import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, tzinfo
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

from tallystick import AuditRead
from tallystick.statements.commission import FEE_METER
from tallystick.texts.timestamps import LAST_NS
from tallystick_cli.commands.trail import (
    NodeReads,
    fetch_audit_log,
    operator_records,
    replace_ids_with_names,
)
from tallystick_cli.support.keyring import local_keys
from tallystick_cli.support.record_descriptions import Names
from tallystick_cli.support.report_period import Period
from tallystick_cli.support.session import Session, UnitFormat
from tallystick_console import limits
from tallystick_console.auditor.supply import Supply, find_borrowers, read_supplies
from tallystick_console.auditor.totals import Totals
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.ids import NO_ID, AccountId
from tallystick_ledger.state_rows import AccountRow


@dataclass(frozen=True, slots=True)
class UnitTotals:
    """The money of a unit. `agrees` compares its records with its issuance account."""

    unit: UnitFormat
    issuer: str
    supply: Supply
    agrees: bool


@dataclass(frozen=True, slots=True)
class Subsidy:
    """A grant. `paid` is net of refunds, and `left` includes what is on hold."""

    grant: str
    sponsor: str
    grantee: str
    unit: UnitFormat
    budget: int
    paid: int
    left: int
    agrees: bool


@dataclass(frozen=True, slots=True)
class AuditSummary:
    """The named totals. `usage` has quantities by month, by provider and region, and by meter."""

    last_sequence: int
    money: list[UnitTotals]
    subsidies: list[Subsidy]
    usage: dict[str, dict[tuple[str, str], Counter[str]]]


class AuditSync:
    """Keeps the totals in a file up to date. Use it from one thread at a time."""

    def __init__(self, opened: Session, path: Path, zone: tzinfo) -> None:
        self._opened = opened
        self._path = path
        self._zone = zone
        self._rows: dict[str, AccountRow] = {}  # only an issuance account's owner can change
        self.totals = Totals.load(path, opened.client.ledger_id, zone)

    def update(self) -> AuditSummary:
        """Adds the new records, and compares the totals with the ledger's accounts.

        The ledger can change meanwhile. Posted amounts only grow, so each must lie between the
        totals before and after it was read. If a restore lost records, all are read again.
        """
        if restore := self._opened.client.history.restore_since(self.totals.epoch):
            if self.totals.next_sequence > restore.last_sequence + 1:
                self.totals = Totals(self.totals.source)
            self.totals.epoch = restore.epoch
        totals, client = self.totals, self._opened.client
        if totals.borrowers is None:
            totals.borrowers = find_borrowers(client, totals.units())
            totals.save(self._path)
        self._catch_up()
        before = {account: totals.posted(account) for account in totals.amounts}
        rows = self._read({*before, *totals.units()})
        supplies = read_supplies(client, totals.units(), totals.borrowers)
        self._catch_up()
        differing = set()
        for account, least in before.items():
            most, row = totals.posted(account), rows.get(account)
            # The ledger prunes a grant's account some time after it is empty.
            found = (row.debits_posted, row.credits_posted) if row else (most[1], most[0])
            if not all(a <= b <= c for a, b, c in zip(least, found, most, strict=True)):
                differing.add(account)
        named = {key.split()[1] for key in totals.usage} | {x for x, _ in totals.grants.values()}
        self._read(named - self._rows.keys())
        return self._summarize(supplies, differing)

    def _catch_up(self) -> None:
        totals, saved_at = self.totals, time.monotonic()
        first = totals.next_sequence
        for record in self._opened.client.history.of_ledger(first):
            totals.add(record, self._zone)
            if time.monotonic() - saved_at > limits.SAVE_TOTALS_EVERY_S:
                totals.save(self._path)
                saved_at = time.monotonic()
        if totals.next_sequence != first:
            totals.save(self._path)

    def _read(self, accounts: Iterable[str]) -> dict[str, AccountRow]:
        ids = [AccountId(bytes.fromhex(each)) for each in accounts]
        rows = self._opened.client.accounts.get_many(ids) if ids else []
        found = {row.account.hex(): row for row in rows if row is not None}
        self._rows |= found
        return found

    def _summarize(self, supplies: dict[str, Supply], differing: set[str]) -> AuditSummary:
        totals, opened = self.totals, self._opened
        names = {each.hex(): name for name, each in reversed(opened.book.principals.items())}

        def owner(account: str) -> str:
            row = self._rows.get(account)
            return account if row is None else names.get(row.owner.hex(), row.owner.hex())

        def unit(account: str) -> UnitFormat:
            row = self._rows.get(account)
            return (row and opened.unit_format(row.unit)) or UnitFormat(
                row.unit.hex() if row else "?", 0
            )

        money = [
            UnitTotals(unit(account), owner(account), supply, account not in differing)
            for account, supply in supplies.items()
        ]
        subsidies = []
        for account, (pool, grantee) in totals.grants.items():
            amounts, (debits, credits_) = totals.amounts[account], totals.posted(account)
            who = account, owner(pool), names.get(grantee, grantee), unit(pool)
            spent = amounts["budget"], amounts.get("paid", 0), credits_ - debits
            subsidies.append(Subsidy(*who, *spent, account not in differing))
        ids = {each for key, used in totals.usage.items() for each in (key.split()[2], *used)}
        found = opened.client.names.get(ids - {NO_ID.hex()})
        texts = {name.hex(): each.text for name, each in found.items()}  # joins providers' names
        usage: dict[str, dict[tuple[str, str], Counter[str]]] = {}
        for key, used in totals.usage.items():
            month, payee, region = key.split()
            # A hub's commission is metered too, but in money.
            for meter in (each for each in used if texts.get(each) != FEE_METER):
                rows = usage.setdefault(month, {})
                row = rows.setdefault((owner(payee), texts.get(region, "")), Counter())
                row[texts.get(meter, meter)] += used[meter]
        return AuditSummary(totals.next_sequence - 1, money, subsidies[::-1], usage)


class NamedRead(NamedTuple):
    """A read with the node that served it, its key's name, and its request with names for IDs."""

    read: AuditRead
    node: int
    name: str
    asked: str


@dataclass(frozen=True, slots=True)
class AuditedReads:
    """The newest reads of AUDIT keys, newest first."""

    nodes: list[NodeReads]
    reads: list[NamedRead]
    own_key: bytes


def read_audit_log(opened: Session) -> AuditedReads:
    client, names = opened.client, _key_names(opened)
    nodes = [fetch_audit_log(opened, each, limits.MAX_AUDIT_READS, {}) for each in client.endpoints]
    found = [(read, node.page.raft_id) for node in nodes if node.page for read in node.reads]
    found.sort(key=lambda each: -each[0].timestamp_ns)
    asked = replace_ids_with_names([read.asked for read, _ in found], opened.book)
    reads = [
        NamedRead(read, node, names.get(read.key.hex(), read.key.hex()), text)
        for (read, node), text in zip(found, asked, strict=True)
    ]
    return AuditedReads(nodes, reads, client.signer.public_key)


def read_operator_actions(opened: Session) -> list[dict[str, Any]]:
    """Returns the operators' newest records, as in `trail operators --json`, with descriptions."""
    acts, keys = opened.client.trail.operators(), _key_names(opened)
    found = operator_records(acts, Names.of(opened), Period(0, LAST_NS, UTC), oldest=False)
    return [
        data | {"what": phrase, "key": keys.get(data["signer"], data["signer"])}
        for data, phrase in islice(found, limits.MAX_OPERATOR_ACTS)
    ]


def read_restores(opened: Session) -> list[Restoration]:
    """Returns the operators' verified decisions to restore the ledger, oldest first."""
    return [Restoration.parse(each.text) for each in opened.client.proofs.restorations()]


def _key_names(opened: Session) -> dict[str, str]:
    return {each.content.key.public_key.hex(): each.name for each in local_keys(opened.directory)}
