"""Finds UNIQUE references that were used more than once.

The ledger refuses a repeated UNIQUE reference only as long as it remembers the first use. Later
repetitions are in the histories. References count for each signer and group of kinds, such as
payments, see semantics.md.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final, TypeAlias

from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick_ledger.ids import AccountId, SequenceNumber, TimestampNs
from tallystick_ledger.records import RECORD_TYPES, Flags, Kind, Raw, Record

KINDS: Final = tuple(each.KIND for each in RECORD_TYPES.values() if each.FLAGS & Flags.UNIQUE)
_AMOUNTS: Final = ("amount", "maximum", "deposit")
# Who used it (empty for the owner of the asked accounts), the kind's group, the reference.
Key: TypeAlias = tuple[bytes, int, int]


@dataclass(frozen=True, slots=True)
class ReferenceUse:
    """A record that was executed with a reference.

    Attributes:
        sequence: Its sequence number.
        timestamp_ns: When it was executed, nanoseconds since 1970.
        kind: Such as TRANSFER.
        amount: Of the record, in the unit's smallest step.
        unique: Whether it was to be refused if the reference had been used.
        account: In whose history it was found.
    """

    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    kind: Kind
    amount: int
    unique: bool
    account: AccountId


@dataclass(frozen=True, slots=True)
class RepeatedReference:
    """A reference that was used more than once.

    Attributes:
        reference: The number.
        uses: At least two, oldest first.
    """

    reference: int
    uses: tuple[ReferenceUse, ...]


def wanted_uses(since_ns: int, until_ns: int) -> HistoryFilter:
    """Returns which records may have used a reference."""
    return HistoryFilter(KINDS, Outcome.EXECUTED, since_ns=since_ns, until_ns=until_ns)


class Uses:
    """Collects the records of some accounts of one owner."""

    def __init__(self, accounts: Collection[AccountId]) -> None:
        self._accounts = frozenset(accounts)
        self._found: dict[Key, dict[SequenceNumber, ReferenceUse]] = {}

    def add(self, account: AccountId, record: HistoryRecord) -> None:
        """Notes a record of an account's history, if it was executed with a reference."""
        if not record.ok:
            return
        content = record.record
        reference = getattr(content, "reference", 0)
        if content is None or isinstance(content, Raw) or not reference:
            return
        amounts = (getattr(content, name, None) for name in _AMOUNTS)
        use = ReferenceUse(
            record.sequence,
            record.timestamp_ns,
            content.KIND,
            next(each for each in amounts if each is not None),
            bool(getattr(content, "unique", False)),
            account,
        )
        user = _user(record, content)
        key = (b"" if user in self._accounts else user, content.GROUP, reference)
        self._found.setdefault(key, {}).setdefault(record.sequence, use)

    def repeated(self) -> list[RepeatedReference]:
        """Returns the references that were used again although one use was to be the only one."""
        return [
            RepeatedReference(reference, tuple(uses[number] for number in sorted(uses)))
            for (_, _, reference), uses in self._found.items()
            if len(uses) > 1 and _was_promised(uses.values())
        ]


def _was_promised(uses: Iterable[ReferenceUse]) -> bool:
    return any(use.unique for use in uses)


def _user(record: HistoryRecord, content: Record) -> bytes:
    """Returns an account or unit that belongs to the signer of the record."""
    if not content.ACCOUNTS:  # a REFUND names the record that it corrects
        return record.effects[0].debit_account if record.effects else b""
    # Only a METER under a mandate has an effect with an origin, and its payee has signed it.
    is_payee = content.KIND is Kind.METER and any(any(each.origin) for each in record.effects)
    return bytes(getattr(content, content.ACCOUNTS[1 if is_payee else 0]))
