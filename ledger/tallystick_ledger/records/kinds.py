"""The numbers that stand in records: kinds, flags, groups, scopes and the fields' enumerations.

Source: format.md section 6.
"""

from collections.abc import Mapping
from enum import IntEnum, IntFlag
from typing import Final, TypeAlias


class Kind(IntEnum):
    """Bytes 0 to 2 of a record."""

    PRINCIPAL = 0x0101
    KEY = 0x0102
    NAME = 0x0103
    LIST = 0x0104
    ACCOUNT = 0x0105
    RECOVER = 0x0106
    VETO = 0x0107
    UNIT = 0x0201
    ISSUE = 0x0202
    BURN = 0x0203
    CREDIT_LIMIT = 0x0204
    TRANSFER = 0x0301
    RESERVE = 0x0401
    EXTEND = 0x0402
    CAPTURE = 0x0403
    RELEASE = 0x0404
    METER = 0x0405
    MANDATE = 0x0406
    MANDATE_END = 0x0407
    PAY_CLAIM = 0x0408
    CHANNEL = 0x0501
    TOP_UP = 0x0502
    VOUCHER = 0x0503
    CHANNEL_CLOSE = 0x0504
    CARD = 0x0601
    PRICE = 0x0602
    CARD_PUBLISH = 0x0603
    GRANT = 0x0701
    CLAW_BACK = 0x0702
    RELATION = 0x0703
    LIMIT = 0x0801
    ZONE = 0x0802
    DELEGATE = 0x0803
    KILL = 0x0804
    REFUND = 0x0901
    DISPUTE = 0x0902
    DISPUTE_ANSWER = 0x0903
    REPRICE = 0x0904
    TICK = 0x0A01
    MEMBERS = 0x0A02
    JOIN = 0x0B01
    WINDOW_CLOSE = 0x0B02
    SETTLE = 0x0B03
    FAIL = 0x0B04
    UPGRADE = 0x0C01
    SUSPEND = 0x0C02
    REFERENCE_WINDOW = 0x0C03
    NODE = 0x0C04
    QUORUM = 0x0C05
    AUTHORITY = 0x0C06
    CONT = 0xFFFF


class Flags(IntFlag):
    """Bytes 2 to 4 of a record. Each kind has its own set, see `Record.FLAGS`."""

    NONE = 0
    UNIQUE = 1  # of kinds with a reference, which must be new within the window then
    FINAL = 2  # CAPTURE: ends the hold and frees its rest
    FREE = 4  # PRICE: zero is the price
    SAME_AS = 8  # PRICE: the price is that of another meter
    DEFERRED = 16  # UNIT: of obligations, which are netted and paid in another unit
    MANDATED = 32  # RESERVE, EXTEND: signed by the payee, under a mandate of the payer


class Group(IntEnum):
    """References are unique per principal and group."""

    REGISTRY = 1
    UNIT = 2
    MONEY = 3
    METERING = 4
    STREAMING = 5
    PRICES = 6
    SUBSIDY = 7
    LIMITS = 8
    CORRECTION = 9
    SYSTEM = 10
    NETTING = 11
    CONSTITUTION = 12


class Booking(IntEnum):
    """What a record itself does to the accounts that it names; what rules compute is in effects."""

    NOTHING = 0
    POSTED = 1  # moves its amount
    PENDING = 2  # makes its amount pending


class Scope(IntEnum):
    """What a key may sign; see semantics.md section 3."""

    OWNER = 1
    SPEND = 2
    METER = 3
    NODE = 4
    OPERATE = 5
    PRICE = 6
    READ = 7
    AUDIT = 8
    RECOVERY = 9
    CHANNEL = 10
    REGISTER = 11


# Scopes of the keys that may sign a kind of record, by its cases. Most kinds have one, "".
Signers: TypeAlias = Mapping[str, frozenset[Scope]]


def signed_by(*scopes: Scope) -> Signers:
    """Says that keys of these scopes may sign all records of a kind."""
    return {"": frozenset(scopes)}


# A payer, or a payee under a mandate of the payer.
BY_EITHER_SIDE: Final[Signers] = {
    "without a mandate": frozenset({Scope.OWNER, Scope.SPEND}),
    "under a mandate": frozenset({Scope.OWNER, Scope.METER}),
}


def side_of(*, is_mandated: bool) -> str:
    """Returns which case of `BY_EITHER_SIDE` a record is."""
    return "under a mandate" if is_mandated else "without a mandate"


# What a record did, in words for people, by the name of its operation; "" of one without, and
# "payee" where the other side of a payment calls it something else.
Said: TypeAlias = Mapping[str, str]


class PrincipalType(IntEnum):
    """What a principal is. No PRINCIPAL registers a NODE: it comes from a genesis or an order."""

    ORGANISATION = 1
    INDIVIDUAL = 2
    SERVICE = 3
    OPERATOR = 101
    NODE = 102


class KeyOperation(IntEnum):
    """What a KEY record does."""

    ADD = 1
    REVOKE = 2
    ROTATE = 3


class AccountOperation(IntEnum):
    """What an ACCOUNT record does."""

    OPEN = 1
    FREEZE = 2
    UNFREEZE = 3
    CLOSE = 4


class SuspendOperation(IntEnum):
    """What a SUSPEND record does."""

    SUSPEND = 1
    RESUME = 2


class NodeOperation(IntEnum):
    """What a NODE record does."""

    INVITE = 1
    CHANGE = 2
    PROMOTE = 3
    REMOVE = 4


class NodeRole(IntEnum):
    """What a node is to a ledger."""

    INVITED = 1  # it may connect, and is no member yet
    LEARNER = 2  # it gets the log, and does not vote
    VOTER = 3
    GONE = 4  # for good


class AuthorityOperation(IntEnum):
    """What an AUTHORITY record does."""

    ADD = 1
    END = 2


class NameKind(IntEnum):
    """The kind of thing that a name names."""

    MODEL = 1
    METER = 2
    PROVIDER = 3
    REGION = 4
    TIER = 5
    SERVICE = 6
    LABEL = 7


class ReserveMode(IntEnum):
    """How a hold is priced."""

    FLAT = 0
    CARD = 1
    QUOTE = 2


class Overrun(IntEnum):
    """What becomes of a charge above the maximum of a priced hold."""

    REJECT = 1
    CAP = 2
    DEBT = 3


class ClaimOperation(IntEnum):
    """What a PAY_CLAIM record does."""

    PAY = 1
    WAIVE = 2


class CaptureSource(IntEnum):
    """The source of the counts in a CAPTURE or METER."""

    PROVIDER_REPORTED = 1
    GATEWAY_COUNTED = 2
    ESTIMATED = 3

    @property
    def is_estimate(self) -> bool:
        """Whether the counts were estimated, and not reported by the model server."""
        return self is not CaptureSource.PROVIDER_REPORTED


class LimitTarget(IntEnum):
    """Whose spending a limit bounds."""

    KEY = 1  # a SPEND key, and all that it delegated to; or what a METER key gives back
    ACCOUNT = 2
    PRINCIPAL = 3  # all its accounts of one unit
    PAYEE = 4  # what one payee account keeps on hold of one payer account


class LimitWindow(IntEnum):
    """Over what a limit counts."""

    DAY = 1
    MONTH = 2
    TOTAL = 3  # since the limit was set
    HELD = 4  # what is on hold now: of PAYEE alone


class LimitOperation(IntEnum):
    """What a LIMIT record does."""

    SET = 1
    END = 2


class CorrectionReason(IntEnum):
    """Why something is given back, or asked back."""

    DUPLICATE = 1
    ERROR = 2
    SERVICE = 3
    GOODWILL = 4
    PRICE = 5
    OTHER = 6


class RelationOperation(IntEnum):
    """What a RELATION record does."""

    STATE = 1
    END = 2


REGISTRABLE_TYPES: Final = frozenset(
    {
        PrincipalType.ORGANISATION,
        PrincipalType.INDIVIDUAL,
        PrincipalType.SERVICE,
        PrincipalType.OPERATOR,
    }
)
ADDABLE_SCOPES: Final = frozenset(
    {
        Scope.OWNER,
        Scope.SPEND,
        Scope.METER,
        Scope.PRICE,
        Scope.READ,
        Scope.AUDIT,
        Scope.RECOVERY,
        Scope.CHANNEL,
        Scope.REGISTER,
        Scope.OPERATE,
    }
)
# Keys of operators' principals, which operators add and revoke together.
OPERATORS_SCOPES: Final = frozenset({Scope.AUDIT, Scope.REGISTER, Scope.OPERATE})
