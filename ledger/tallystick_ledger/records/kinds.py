"""Record kinds, flags, key scopes and the other enums used in records.

Source: format.md section 6.
"""

from collections.abc import Mapping
from enum import IntEnum, IntFlag
from typing import Final, TypeAlias


class Kind(IntEnum):
    """The kind of a record, stored in bytes 0 and 1. The high byte is its `Group`."""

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
    SUCCESSION = 0x0205
    TRANSFER = 0x0301
    RESERVE = 0x0401
    EXTEND = 0x0402
    CAPTURE = 0x0403
    RELEASE = 0x0404
    METER = 0x0405
    MANDATE = 0x0406
    MANDATE_END = 0x0407
    PAY_CLAIM = 0x0408
    TAKE = 0x0409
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
    CEILING = 0x0C07
    ISSUER = 0x0C08
    WITHDRAW = 0x0C09
    CONT = 0xFFFF


class Flags(IntFlag):
    """The flags in bytes 2 and 3 of a record. `Record.FLAGS` lists the flags that each record kind
    allows.
    """

    NONE = 0
    UNIQUE = 1  # kinds with a reference: the reference is an idempotency key
    FINAL = 2  # CAPTURE: closes the hold and releases the remainder
    FREE = 4  # PRICE: the price is explicitly zero
    SAME_AS = 8  # PRICE: uses the price of another meter
    DEFERRED = 16  # UNIT: tracks debts that are netted and paid in another unit
    MANDATED = 32  # RESERVE, EXTEND: signed by the payee under the payer's mandate
    DATED = 64  # METER: priced at the time of use


class Group(IntEnum):
    """A family of record kinds. Idempotency keys are unique per principal and group."""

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
    """How a record itself changes balances, not counting the effects that the ledger computes."""

    NOTHING = 0
    POSTED = 1  # moves its amount
    PENDING = 2  # makes its amount pending


class Scope(IntEnum):
    """The set of operations that a key may sign; see semantics.md section 3."""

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


# The key scopes that may sign a record kind, for each case. Most kinds have only the case "".
Signers: TypeAlias = Mapping[str, frozenset[Scope]]


def signed_by(*scopes: Scope) -> Signers:
    """Returns a `SIGNERS` table that lets keys with any of `scopes` sign every record of a kind."""
    return {"": frozenset(scopes)}


# Signed by the payer, or by the payee under the payer's mandate.
BY_EITHER_SIDE: Final[Signers] = {
    "without a mandate": frozenset({Scope.OWNER, Scope.SPEND}),
    "under a mandate": frozenset({Scope.OWNER, Scope.METER}),
}


def side_of(*, is_mandated: bool) -> str:
    """Returns the name of the `BY_EITHER_SIDE` entry for a record signed with or without a
    mandate.
    """
    return "under a mandate" if is_mandated else "without a mandate"


# Past-tense descriptions for display, keyed by operation name: "" for kinds without operations, and
# "payee" where the payee's view differs.
Said: TypeAlias = Mapping[str, str]


class PrincipalType(IntEnum):
    """The type of a principal.

    A PRINCIPAL record cannot register a NODE. Nodes come from the genesis or from an operator
    proposal.
    """

    ORGANISATION = 1
    INDIVIDUAL = 2
    SERVICE = 3
    OPERATOR = 101
    NODE = 102


class KeyOperation(IntEnum):
    """The operation that a KEY record performs."""

    ADD = 1
    REVOKE = 2
    ROTATE = 3
    RENEW = 4


class AccountOperation(IntEnum):
    """The operation that an ACCOUNT record performs."""

    OPEN = 1
    FREEZE = 2
    UNFREEZE = 3
    CLOSE = 4


class SuspendOperation(IntEnum):
    """The operation that a SUSPEND record performs."""

    SUSPEND = 1
    RESUME = 2


class SuccessionOperation(IntEnum):
    """The operation that a SUCCESSION record performs."""

    ALLOW = 1  # the issuer lets the operators replace it
    CONSENT = 2  # a principal agrees to become the issuer
    RETRACT = 3  # that principal takes its consent back


class NodeOperation(IntEnum):
    """The membership change that a NODE record requests."""

    INVITE = 1
    CHANGE = 2
    PROMOTE = 3
    REMOVE = 4


class NodeRole(IntEnum):
    """A node's role in the cluster."""

    INVITED = 1  # may connect, but is not yet a member
    LEARNER = 2  # replicates the log but does not vote
    VOTER = 3
    GONE = 4  # permanently removed


class AuthorityOperation(IntEnum):
    """The operation that an AUTHORITY record performs."""

    ADD = 1
    END = 2


class NameKind(IntEnum):
    """The category of a registered name."""

    MODEL = 1
    METER = 2
    PROVIDER = 3
    REGION = 4
    TIER = 5
    SERVICE = 6
    LABEL = 7


class ReserveMode(IntEnum):
    """How a hold is priced: as a fixed amount, by a rate card or by a quote."""

    FLAT = 0
    CARD = 1
    QUOTE = 2


class Overrun(IntEnum):
    """The policy for a capture that exceeds its hold's maximum."""

    REJECT = 1
    CAP = 2
    DEBT = 3


class ClaimOperation(IntEnum):
    """The operation that a PAY_CLAIM record performs."""

    PAY = 1
    WAIVE = 2


class CaptureSource(IntEnum):
    """How the usage behind a charge was measured."""

    PROVIDER_REPORTED = 1
    GATEWAY_COUNTED = 2
    ESTIMATED = 3

    @property
    def is_estimate(self) -> bool:
        """Whether the usage was counted or estimated instead of reported by the provider."""
        return self is not CaptureSource.PROVIDER_REPORTED


class LimitTarget(IntEnum):
    """The type of subject to which a spending limit applies."""

    KEY = 1  # a SPEND key and its descendants, or the refunds of a METER key
    ACCOUNT = 2
    PRINCIPAL = 3  # all of the principal's accounts in one unit
    PAYEE = 4  # the amount on hold from one payer account for one payee account


class LimitWindow(IntEnum):
    """The period over which a spending limit is counted."""

    DAY = 1
    MONTH = 2
    TOTAL = 3  # since the limit was set
    HELD = 4  # the amount currently on hold; PAYEE only


class LimitOperation(IntEnum):
    """The operation that a LIMIT record performs."""

    SET = 1
    END = 2


class CorrectionReason(IntEnum):
    """The reason given for a refund or dispute."""

    DUPLICATE = 1
    ERROR = 2
    SERVICE = 3
    GOODWILL = 4
    PRICE = 5
    OTHER = 6


class RelationOperation(IntEnum):
    """The operation that a RELATION record performs."""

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
# Scopes of operator keys, which are added and revoked by a quorum of operators.
OPERATORS_SCOPES: Final = frozenset({Scope.AUDIT, Scope.REGISTER, Scope.OPERATE})
