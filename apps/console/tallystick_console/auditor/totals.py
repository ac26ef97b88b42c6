"""Running totals over all records of the ledger, for the auditor's console.

Only totals are kept, so their size does not depend on the number of charges. One feed has every
record, whereas following each account would add a read per account to the nodes' audit logs.

IDs are in hex, so that the totals are saved as JSON together with the point at which to resume.
"""

import json
from dataclasses import dataclass, field
from datetime import tzinfo
from pathlib import Path
from typing import Final, Self

from tallystick import HistoryRecord
from tallystick.reading.posting import GIVES_BACK, OF_EFFECTS
from tallystick.texts.text_files import write_text
from tallystick.texts.timestamps import in_zone
from tallystick_ledger.ids import NO_ID, issuance_account
from tallystick_ledger.records import (
    Burn,
    Capture,
    Ceiling,
    CreditLimit,
    Grant,
    Issue,
    Kind,
    Meter,
    ServedUsage,
)
from tallystick_ledger.results import Cause, Effect

_VERSION: Final = 1
_DECODED: Final = frozenset(
    {Kind.ISSUE, Kind.BURN, Kind.CEILING, Kind.CREDIT_LIMIT, Kind.GRANT, Kind.METER, Kind.CAPTURE}
)
_NAMES_PAYEE: Final = (Cause.CAPTURE, Cause.CLAIM, Cause.RELEASE)


@dataclass
class Totals:
    """The totals of all records before `next_sequence`.

    Attributes:
        source: The format version, ledger and time zone that the totals are valid for.
        grants: The funding account and the grantee of each grant.
        amounts: For issuance accounts and grants, the posted `debits` and `credits`. A grant also
            has its `budget`, and what it `paid` net of refunds.
        usage: The quantity of each meter, by `MONTH PAYEE REGION`.
        holds: The payee and the usage so far, of holds that are partly captured.
        epoch: The ledger's restore epoch when the records were read.
        borrowers: The unit of each account that has a credit limit. None if a release before 0.9.0
            saved the totals.
    """

    source: str
    next_sequence: int = 1
    grants: dict[str, tuple[str, str]] = field(default_factory=dict)
    amounts: dict[str, dict[str, int]] = field(default_factory=dict)
    usage: dict[str, dict[str, int]] = field(default_factory=dict)
    holds: dict[str, tuple[str, dict[str, int]]] = field(default_factory=dict)
    epoch: int = 0
    borrowers: dict[str, str] | None = field(default_factory=dict)

    @classmethod
    def load(cls, path: Path, ledger_id: bytes, zone: tzinfo) -> Self:
        """Returns the saved totals, or empty ones if they are missing, damaged or not valid."""
        source = f"{_VERSION} {ledger_id.hex()} {zone}"
        try:
            saved = cls(**{"borrowers": None, **json.loads(path.read_bytes())})
        except (OSError, ValueError, TypeError):
            return cls(source)
        return saved if saved.source == source else cls(source)

    def save(self, path: Path) -> None:
        write_text(path, json.dumps(vars(self)), mode=0o600)

    def units(self) -> list[str]:
        """Returns the units that have money, credit or a ceiling."""
        issued = (each for each in self.amounts if each not in self.grants)
        return [*dict.fromkeys((*issued, *(self.borrowers or {}).values()))]

    def posted(self, account: str) -> tuple[int, int]:
        amounts = self.amounts[account]
        return amounts.get("debits", 0), amounts.get("credits", 0)

    def add(self, entry: HistoryRecord, zone: tzinfo) -> None:
        """Adds the ledger's next record. `zone` defines the months."""
        match record := entry.record if entry.ok and entry.kind in _DECODED else None:
            case Capture():
                self._capture(entry, record, zone)
            case Meter():
                self._use(entry, record.payee_account.hex(), record.usage, {}, zone)
            case Issue():
                self.amounts.setdefault(issuance_account(record.unit).hex(), {})
                self._count(issuance_account(record.unit), record.amount, "debits")
            case Burn():
                self.amounts.setdefault(issuance_account(record.unit).hex(), {})
                self._count(issuance_account(record.unit), record.amount, "credits")
            case Ceiling():
                self.amounts.setdefault(issuance_account(record.unit).hex(), {})
            case CreditLimit() if self.borrowers is not None:
                if record.limit:
                    self.borrowers[record.account.hex()] = record.unit.hex()
                else:
                    self.borrowers.pop(record.account.hex(), None)
            case Grant():
                (made,) = (e.credit_account.hex() for e in entry.effects if e.cause is Cause.GRANT)
                self.grants[made] = record.pool_account.hex(), record.grantee.hex()
                self.amounts[made] = {"budget": record.amount}
        for effect in entry.effects:
            self._post(effect)
        self.next_sequence = entry.sequence + 1

    def _post(self, effect: Effect) -> None:
        cause = effect.cause
        if cause is Cause.RELEASE:  # after an expiry, a hold can still be captured
            self.holds.pop(effect.origin.hex(), None)
        if not OF_EFFECTS[cause].posted:
            return
        self._count(effect.debit_account, effect.amount, "debits")
        self._count(effect.credit_account, effect.amount, "credits")
        if cause in (Cause.CAPTURE, Cause.METER):
            self._count(effect.debit_account, effect.amount, "paid")
        elif cause.name in GIVES_BACK and effect.grant != NO_ID:
            self._count(effect.grant, -effect.amount, "paid")

    def _count(self, account: bytes, amount: int, name: str) -> None:
        if (amounts := self.amounts.get(account.hex())) is not None:
            amounts[name] = amounts.get(name, 0) + amount

    def _capture(self, entry: HistoryRecord, record: Capture, zone: tzinfo) -> None:
        """Adds the usage beyond that of the hold's earlier captures, which a capture includes."""
        hold = record.hold.hex()
        payee, before = self.holds.get(hold, ("", {}))
        for effect in entry.effects:
            if effect.origin == record.hold and effect.cause in _NAMES_PAYEE:
                payee = effect.credit_account.hex()
        if payee and record.usage is not None:
            self.holds[hold] = payee, self._use(entry, payee, record.usage, before, zone)
        if record.final:
            self.holds.pop(hold, None)

    def _use(
        self,
        entry: HistoryRecord,
        payee: str,
        usage: ServedUsage,
        before: dict[str, int],
        zone: tzinfo,
    ) -> dict[str, int]:
        now = {meter.hex(): quantity for meter, quantity in usage.lines}
        day = in_zone(entry.timestamp_ns, zone)
        used = self.usage.setdefault(f"{day.year}-{day.month:02} {payee} {usage.region.hex()}", {})
        for meter in now.keys() | before.keys():
            used[meter] = used.get(meter, 0) + now.get(meter, 0) - before.get(meter, 0)
        return now
