"""The ledger's record types and the functions that decode them.

There is one frozen dataclass per kind. `base` explains where each check happens. Source: format.md
section 6.
"""

from dataclasses import dataclass
from typing import Final

from tallystick_ledger import limits, rules
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import BytesLike
from tallystick_ledger.errors import FieldError, RecordError
from tallystick_ledger.records.base import HEAD, Record
from tallystick_ledger.records.channel import Channel, ChannelClose, TopUp, Voucher
from tallystick_ledger.records.claim import PayClaim
from tallystick_ledger.records.correction import Dispute, DisputeAnswer, Refund, Reprice
from tallystick_ledger.records.delegation import Delegate, Kill
from tallystick_ledger.records.destination import Destination, ReturnReason
from tallystick_ledger.records.exchange import Exchange, SignedExchange
from tallystick_ledger.records.grant_allowlist import List
from tallystick_ledger.records.holds import (
    Capture,
    Extend,
    Release,
    Reserve,
    Take,
    needs_crossing,
    refuse_crossing,
    without_conts,
)
from tallystick_ledger.records.issuer import Ceiling, Issuer, Succession
from tallystick_ledger.records.kinds import (
    AccountOperation,
    AuthorityOperation,
    Booking,
    CaptureSource,
    ClaimOperation,
    CorrectionReason,
    Flags,
    Group,
    KeyOperation,
    Kind,
    LimitOperation,
    LimitTarget,
    LimitWindow,
    NameKind,
    NodeOperation,
    NodeRole,
    Overrun,
    PrincipalType,
    RelationOperation,
    ReserveMode,
    Scope,
    SuccessionOperation,
    SuspendOperation,
)
from tallystick_ledger.records.limit import Limit
from tallystick_ledger.records.mandate import Mandate, MandateEnd
from tallystick_ledger.records.membership import (
    Authority,
    Members,
    Node,
    NodeDetails,
    NodeKeys,
    Quorum,
)
from tallystick_ledger.records.meter import Meter
from tallystick_ledger.records.money import Burn, Issue, Transfer
from tallystick_ledger.records.name import Name
from tallystick_ledger.records.netting import Fail, Join, Settle, WindowClose
from tallystick_ledger.records.prices import Card, CardPublish, Price
from tallystick_ledger.records.pricing_terms import CardTerms, ServedUsage
from tallystick_ledger.records.quote import QuoteLine, SignedQuote
from tallystick_ledger.records.recovery import Recover, Veto
from tallystick_ledger.records.reference_window import ReferenceWindow
from tallystick_ledger.records.registry import Account, Key, Principal
from tallystick_ledger.records.subsidy import ClawBack, Grant, Relation
from tallystick_ledger.records.suspension import Suspend
from tallystick_ledger.records.tick import Tick
from tallystick_ledger.records.time_zone import Zone
from tallystick_ledger.records.unit import CreditLimit, Unit
from tallystick_ledger.records.upgrade import Approval, Upgrade
from tallystick_ledger.records.withdrawal import Withdraw

RECORD_TYPES: Final[dict[int, type[Record]]] = {
    each.KIND: each
    for each in list(globals().values())
    if isinstance(each, type) and issubclass(each, Record) and each is not Record
}
# Kinds that hold a signature and use the last 16 bytes for fields instead of a nonce.
KINDS_WITHOUT_NONCE: Final = frozenset(
    kind for kind, record in RECORD_TYPES.items() if not record.LAYOUT.nonce_bytes
)
# The operators of an `IntFlag` are slow.
_MANDATED: Final = int(Flags.MANDATED)
_DATED: Final = int(Flags.DATED)


@dataclass(frozen=True, slots=True)
class Raw:
    """An undecoded record of an unknown kind. The ledger gives it a sequence number and then
    rejects it.

    Attributes:
        data: The 128-byte head, followed by 128 bytes per CONT record.
    """

    data: bytes

    @property
    def kind(self) -> int:
        """The numeric record kind."""
        return head_fields(self.data)[0]

    @property
    def record_count(self) -> int:
        """The number of 128-byte records, including CONT records."""
        return len(self.data) // limits.RECORD_BYTES


def decode(data: BytesLike, rules_version: int = rules.NEWEST) -> Record | Raw:
    """Decodes and validates a record with its CONT records under a rules version.

    `data` must follow the grid rules of format.md section 6. Features newer than `rules_version`
    are rejected exactly as they were under that version.

    Raises:
        RecordError: The record is invalid. `code` is the result that the kernel would return.
        FieldError: The length does not match the head's CONT count.
    """
    if len(data) < limits.RECORD_BYTES or len(data) % limits.RECORD_BYTES:
        raise FieldError(
            f"invalid record length: {len(data)} bytes is not a positive multiple of 128"
        )
    kind, flags, cont_count = head_fields(data)
    if len(data) != (1 + cont_count) * limits.RECORD_BYTES:
        raise FieldError(
            f"invalid record length: the head declares {cont_count} CONT records, but got "
            f"{len(data)} bytes"
        )
    record_type = RECORD_TYPES.get(kind)
    if record_type is None or rules_version < record_type.SINCE:
        return Raw(bytes(data))
    if flags & _MANDATED and not rules.Rules.of(rules_version).mandates_hold:
        raise RecordError(
            Code.UNKNOWN_FLAGS, "this rules version does not support holds under a mandate"
        )
    if flags & _DATED and not rules.Rules.of(rules_version).meters_are_dated:
        raise RecordError(Code.UNKNOWN_FLAGS, "this rules version does not support dated usage")
    if needs_crossing(data) and not rules.Rules.of(rules_version).holds_cross:
        refuse_crossing(data)
    record = record_type.decode(data)
    record.check_rules(rules_version)
    return record


def decode_head(data: BytesLike) -> Record | Raw:
    """Decodes a record from its first 128 bytes, for use when its CONT records are not available.

    Fields stored in CONT records get empty values: `terms` of a RESERVE, `usage` of a CAPTURE and
    `exchange` of a TRANSFER are None, and a METER or REPRICE has zero ids and an empty usage. Other
    kinds with CONT records are returned as `Raw`.

    Raises:
        RecordError: See `decode`.
        FieldError: See `decode`.
    """
    kind, _, cont_count = head_fields(data)
    if cont_count == 0:
        return decode(data)
    if kind in {Kind.RESERVE, Kind.CAPTURE, Kind.TRANSFER}:
        return decode(without_conts(data))
    if kind == Kind.METER:
        return Meter.of_head(data)
    if kind == Kind.REPRICE:
        return Reprice.of_head(data)
    return Raw(bytes(data))


def head_fields(data: BytesLike, offset: int = 0) -> tuple[int, int, int]:
    """Returns the kind, flags and CONT count of the record at `offset`."""
    kind, flags, cont_count = HEAD.unpack_from(data, offset)
    return kind, flags, cont_count


__all__ = [
    "RECORD_TYPES",
    "Account",
    "AccountOperation",
    "Approval",
    "Authority",
    "AuthorityOperation",
    "Booking",
    "Burn",
    "Capture",
    "CaptureSource",
    "Card",
    "CardPublish",
    "CardTerms",
    "Ceiling",
    "Channel",
    "ChannelClose",
    "ClaimOperation",
    "ClawBack",
    "CorrectionReason",
    "CreditLimit",
    "Delegate",
    "Destination",
    "Dispute",
    "DisputeAnswer",
    "Exchange",
    "Extend",
    "Fail",
    "Flags",
    "Grant",
    "Group",
    "Issue",
    "Issuer",
    "Join",
    "Key",
    "KeyOperation",
    "Kill",
    "Kind",
    "Limit",
    "LimitOperation",
    "LimitTarget",
    "LimitWindow",
    "List",
    "Mandate",
    "MandateEnd",
    "Members",
    "Meter",
    "Name",
    "NameKind",
    "Node",
    "NodeDetails",
    "NodeKeys",
    "NodeOperation",
    "NodeRole",
    "Overrun",
    "PayClaim",
    "Price",
    "Principal",
    "PrincipalType",
    "Quorum",
    "QuoteLine",
    "Raw",
    "Record",
    "Recover",
    "ReferenceWindow",
    "Refund",
    "Relation",
    "RelationOperation",
    "Release",
    "Reprice",
    "Reserve",
    "ReserveMode",
    "ReturnReason",
    "Scope",
    "ServedUsage",
    "Settle",
    "SignedExchange",
    "SignedQuote",
    "Succession",
    "SuccessionOperation",
    "Suspend",
    "SuspendOperation",
    "Take",
    "Tick",
    "TopUp",
    "Transfer",
    "Unit",
    "Upgrade",
    "Veto",
    "Voucher",
    "WindowClose",
    "Withdraw",
    "Zone",
    "decode",
    "decode_head",
    "head_fields",
]
