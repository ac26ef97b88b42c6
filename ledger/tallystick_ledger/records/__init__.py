"""Records: one frozen dataclass per kind, and `decode`, which picks the right one.

Source: format.md section 6. `base` explains what is checked where.
"""

from dataclasses import dataclass
from typing import Final

from tallystick_ledger import limits, rules
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.layout import BytesLike
from tallystick_ledger.errors import FieldError, RecordError
from tallystick_ledger.records.base import HEAD, Record
from tallystick_ledger.records.channel import Channel, ChannelClose, TopUp, Voucher
from tallystick_ledger.records.claim import PayClaim
from tallystick_ledger.records.correction import Dispute, DisputeAnswer, Refund, Reprice
from tallystick_ledger.records.delegation import Delegate, Kill
from tallystick_ledger.records.destination import Destination, ReturnReason
from tallystick_ledger.records.exchange import Exchange, SignedExchange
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
    SuspendOperation,
)
from tallystick_ledger.records.limit import Limit
from tallystick_ledger.records.lists import List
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
from tallystick_ledger.records.metering import (
    Capture,
    Extend,
    Release,
    Reserve,
    needs_crossing,
    refuse_crossing,
    without_conts,
)
from tallystick_ledger.records.money import Burn, Issue, Transfer
from tallystick_ledger.records.name import Name
from tallystick_ledger.records.netting import Fail, Join, Settle, WindowClose
from tallystick_ledger.records.prices import Card, CardPublish, Price
from tallystick_ledger.records.quote import QuoteLine, SignedQuote
from tallystick_ledger.records.recovery import Recover, Veto
from tallystick_ledger.records.reference_window import ReferenceWindow
from tallystick_ledger.records.registry import Account, Key, Principal
from tallystick_ledger.records.subsidy import ClawBack, Grant, Relation
from tallystick_ledger.records.suspension import Suspend
from tallystick_ledger.records.system import Tick
from tallystick_ledger.records.terms import CardTerms, ServedUsage
from tallystick_ledger.records.unit import CreditLimit, Unit
from tallystick_ledger.records.upgrade import Approval, Upgrade
from tallystick_ledger.records.zone import Zone

RECORD_TYPES: Final[dict[int, type[Record]]] = {
    each.KIND: each
    for each in list(globals().values())
    if isinstance(each, type) and issubclass(each, Record) and each is not Record
}
# The flags that a kind may have, for the kinds that have any.
ALLOWED_FLAGS: Final = {each.KIND: each.FLAGS for each in RECORD_TYPES.values() if each.FLAGS}
# Kinds whose last 16 bytes belong to their layout, because they hold a signature.
KINDS_WITHOUT_NONCE: Final = frozenset(
    kind for kind, record in RECORD_TYPES.items() if not record.LAYOUT.nonce_bytes
)


@dataclass(frozen=True, slots=True)
class Raw:
    """A head of a kind that this version does not know: it is ordered, and refused.

    Attributes:
        data: The head's 128 bytes, and 128 more for each CONT.
    """

    data: bytes

    @property
    def kind(self) -> int:
        """Bytes 0 to 2."""
        return head_fields(self.data)[0]

    @property
    def record_count(self) -> int:
        """The head and its CONTs."""
        return len(self.data) // limits.RECORD_BYTES


def decode(data: BytesLike, rules_version: int = rules.NEWEST) -> Record | Raw:
    """Reads a head with its CONTs.

    Args:
        data: 128 bytes, and 128 more for each CONT; the grid of format.md section 6 holds.
        rules_version: What this version does not know is refused, as it was before the next.

    Raises:
        RecordError: The kernel would refuse it by its shape; `code` says how.
        FieldError: The length is not what the head says.
    """
    if len(data) < limits.RECORD_BYTES or len(data) % limits.RECORD_BYTES:
        raise FieldError(f"{len(data)} bytes are no records")
    kind, flags, cont_count = head_fields(data)
    if len(data) != (1 + cont_count) * limits.RECORD_BYTES:
        raise FieldError(f"the head names {cont_count} CONTs, {len(data)} bytes are given")
    record_type = RECORD_TYPES.get(kind)
    if record_type is None or rules_version < record_type.SINCE:
        return Raw(bytes(data))
    if flags & Flags.MANDATED and not rules.Rules.of(rules_version).mandates_hold:
        raise RecordError(Code.UNKNOWN_FLAGS, "nothing is held under a mandate yet")
    if needs_crossing(data) and not rules.Rules.of(rules_version).holds_cross:
        refuse_crossing(data)
    record = record_type.decode(data)
    record.check_rules(rules_version)
    return record


def decode_head(data: BytesLike) -> Record | Raw:
    """Reads what a head says, where its CONTs are not at hand.

    Of a RESERVE the `terms` are None, of a CAPTURE the `usage`, of a TRANSFER the `exchange`, of a
    METER and REPRICE card, model and mandate are zero and the usage is empty; heads of other kinds
    say little without their CONTs and are returned as they are.

    Args:
        data: 128 bytes.

    Raises:
        RecordError: As `decode`.
        FieldError: As `decode`.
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
    """Returns kind, flags and cont_count of the record at `offset`."""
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
    "Suspend",
    "SuspendOperation",
    "Tick",
    "TopUp",
    "Transfer",
    "Unit",
    "Upgrade",
    "Veto",
    "Voucher",
    "WindowClose",
    "Zone",
    "decode",
    "decode_head",
    "head_fields",
]
