"""What a plan consists of."""

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from tallystick import Record, Signer
from tallystick_gateway.customers.budgets import Budget
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.members import Member

TEAM: Final = "team"  # in place of a member's ID: the team's limit, or its OWNER key


class ProblemKind(Enum):
    UNSIGNED = auto()  # only the team's owner can set `budget` again
    UNCERTAIN = auto()  # `budget` applies, but a wider one may be newer
    STOPPED = auto()  # the member's key is not registered, and `budget` may be outdated
    PAYER_LOST = auto()  # only the team's owner can replace the SPEND key or the mandate
    REVOKED = auto()  # the member is removed, although the gateway may not have revoked its key
    RESTARTED = auto()  # the key that counted the member's spending is revoked
    NOT_RETIRED = auto()  # the ledger has refused the rotation of the member's key
    NO_KEY = auto()  # the request has a budget for a key that the ledger does not have
    BLOCKED = auto()  # the request adds a member whose key is under a revoked key
    TEAM_KEY_LOST = auto()  # like UNSIGNED, but the key that had the limit is lost too
    TAKEOVER_LOST = auto()


@dataclass(frozen=True, slots=True)
class Problem:
    """Something that needs a person. `subject` is a member's ID, or `TEAM`."""

    kind: ProblemKind
    subject: str
    budget: Budget = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Step:
    """One atomic envelope.

    Attributes:
        subject: The ID of the member whose key signs it, or `TEAM` for the OWNER key.
        signer: That key.
        records: Its records.
        if_full: What to send instead if they exceed one of the ledger's caps; None to fail.
    """

    subject: str
    signer: Signer
    records: list[Record]
    if_full: list[Record] | None = None


@dataclass(slots=True)
class Plan:
    """Store the rows, send the steps in order, and then confirm the rows.

    Attributes:
        team: The team's new row.
        members: The members' new rows.
        steps: What to sign and send.
        problems: What is left for a person.
        ended: The IDs of the members that the ledger shows as removed. Revoke their API keys.
        repeated: The earlier changes that the steps complete, by member ID or `TEAM`.
        is_final: False if the steps reveal a delegation chain, which another plan must check.
    """

    team: Customer
    members: list[Member] = field(default_factory=list)
    steps: list[Step] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    ended: list[str] = field(default_factory=list)
    repeated: dict[str, Budget] = field(default_factory=dict)
    is_final: bool = True
