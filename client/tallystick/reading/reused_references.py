"""Finds idempotency keys that were used more than once.

The ledger rejects a repeated key only while it remembers the first use. Later repeats can be found
in the account histories. Keys are scoped by signer and by group of record kinds, such as payments
(semantics.md).
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final, TypeAlias

from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick_ledger.ids import AccountId, SequenceNumber, TimestampNs
from tallystick_ledger.records import RECORD_TYPES, Flags, Kind, Raw, Record

KINDS: Final = tuple(each.KIND for each in RECORD_TYPES.values() if each.FLAGS & Flags.UNIQUE)
_AMOUNTS: Final = ("amount", "maximum", "deposit")
# The signer's account (empty if it is one of those requested), the kind's group, the reference.
Key: TypeAlias = tuple[bytes, int, int]


@dataclass(frozen=True, slots=True)
class ReferenceUse:
    """One executed record that used a reference.

    Attributes:
        sequence: The record's sequence number.
        timestamp_ns: When the record was executed, in Unix nanoseconds.
        kind: The record's kind, such as TRANSFER.
        amount: The record's amount, in minor units.
        unique: Whether the reference was marked as an idempotency key.
        account: The account in whose history the record was found.
    """

    sequence: SequenceNumber
    timestamp_ns: TimestampNs
    kind: Kind
    amount: int
    unique: bool
    account: AccountId


@dataclass(frozen=True, slots=True)
class RepeatedReference:
    """An idempotency key that several executed records used.

    Attributes:
        reference: The key, as a number.
        uses: The two or more uses, oldest first.
    """

    reference: int
    uses: tuple[ReferenceUse, ...]


def reference_filter(since_ns: int, until_ns: int) -> HistoryFilter:
    """Returns a history filter for executed records that can have an idempotency key."""
    return HistoryFilter(KINDS, Outcome.EXECUTED, since_ns=since_ns, until_ns=until_ns)


class ReferenceUses:
    """Groups the records of one owner's accounts by reference, to find duplicates."""

    def __init__(self, accounts: Collection[AccountId]) -> None:
        self._accounts = frozenset(accounts)
        self._found: dict[Key, dict[SequenceNumber, ReferenceUse]] = {}

    def add(self, account: AccountId, record: HistoryRecord) -> None:
        """Adds a record from an account's history, if it took effect and has a reference."""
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
        user = _signer_subject_id(record, content)
        key = (b"" if user in self._accounts else user, content.GROUP, reference)
        self._found.setdefault(key, {}).setdefault(record.sequence, use)

    def repeated(self) -> list[RepeatedReference]:
        """Returns the references that were used more than once, at least once as an idempotency
        key.
        """
        return [
            RepeatedReference(reference, tuple(uses[number] for number in sorted(uses)))
            for (_, _, reference), uses in self._found.items()
            if len(uses) > 1 and _has_unique_use(uses.values())
        ]


def _has_unique_use(uses: Iterable[ReferenceUse]) -> bool:
    return any(use.unique for use in uses)


def _signer_subject_id(record: HistoryRecord, content: Record) -> bytes:
    """Returns the ID of an account or unit that belongs to the record's signer."""
    if not content.ACCOUNTS:  # a REFUND names the record that it corrects
        return record.effects[0].debit_account if record.effects else b""
    # Only a METER under a mandate has an effect with an origin, and it is signed by the payee.
    is_payee = content.KIND is Kind.METER and any(any(each.origin) for each in record.effects)
    return bytes(getattr(content, content.ACCOUNTS[1 if is_payee else 0]))
