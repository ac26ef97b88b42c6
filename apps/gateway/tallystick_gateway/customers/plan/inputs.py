"""What a plan is made from, apart from the database's rows. Keys and IDs are hexadecimal."""

import hmac
from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field

from tallystick import Cursor, KeyRow, KeyStatus, LedgerId, Signer, SigningKey, UnitId
from tallystick_gateway.customers.budgets import Budget, Limits
from tallystick_gateway.store.wanted import LATEST, PENDING, Wanted


@dataclass(frozen=True, slots=True)
class Request:
    """What somebody has just authorized. A repair has an empty request.

    Attributes:
        limit: The periods of the team's limit to change.
        budgets: Those of members' budgets, by member ID.
        zone: The time zone of these periods; empty to keep it.
        joining: The IDs of the members that are about to get an API key.
        needs_team_key: Whether to create the key that has the team's limit, even without a limit.
    """

    limit: Budget = field(default_factory=dict)
    budgets: Mapping[str, Budget] = field(default_factory=dict)
    zone: str = ""
    joining: AbstractSet[str] = frozenset()
    needs_team_key: bool = False


@dataclass(frozen=True, slots=True)
class LedgerRows:
    """What the ledger has for a team's principal.

    Attributes:
        ledger_id: The ledger.
        unit: The unit of the team's account.
        now_ns: When the rows were read.
        keys: All of its keys; empty if none of the gateway's keys may read them.
        limits: The limits on keys, by the first key of a rotation chain.
        chains: The delegation chains of members' active SPEND keys, by member ID.
        without_mandate: The IDs of the members whose mandate the ledger does not have.
    """

    ledger_id: LedgerId
    unit: UnitId
    now_ns: int
    keys: Mapping[str, KeyRow] = field(default_factory=dict)
    limits: Mapping[str, Limits] = field(default_factory=dict)
    chains: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    without_mandate: AbstractSet[str] = frozenset()

    def is_active(self, key: str) -> bool:
        row = self.keys.get(key)
        return bool(row and row.status is KeyStatus.ACTIVE and not 0 < row.until_ns <= self.now_ns)

    def is_revoked(self, key: str) -> bool:
        """Whether the ledger has a key that is revoked or has expired."""
        return key in self.keys and not self.is_active(key)

    def active_successor(self, key: str) -> str:
        """Returns the active key that rotations have made of a key, if any. One record revokes a
        key and registers its successor.
        """
        while (row := self.keys.get(key)) and row.revoked_at and not self.is_active(key):
            later = (x for x, each in self.keys.items() if each.registered_at == row.revoked_at)
            key = next(later, "")
        return key if self.is_active(key) else ""


@dataclass(frozen=True, slots=True)
class Restores:
    """The known restores.

    Attributes:
        epoch: The ledger's restore epoch.
        last_kept: The last record that the ledger has kept of each earlier epoch that a row names.
        restored_at: When the database was last restored; 0 for never.
    """

    epoch: int = 0
    last_kept: Mapping[int, int] = field(default_factory=dict)
    restored_at: int = 0

    def has_kept(self, cursor: str) -> bool:
        """Whether the ledger still has all that it had confirmed at a position."""
        if cursor == PENDING:
            return False
        position = Cursor(cursor)
        last_kept = self.last_kept.get(position.epoch)
        return last_kept is None or position.next_sequence <= last_kept + 1

    def is_confirmed(self, wanted: Wanted) -> bool:
        """Whether the ledger had a row's key or account at an exact position that it has kept."""
        return self.has_kept(wanted.cursor) and Cursor(wanted.cursor).next_sequence != LATEST

    def is_current(self, wanted: Wanted) -> bool:
        """Whether a row has agreed with the ledger, and the database was not restored since."""
        return wanted.restored_at == self.restored_at

    def is_outdated(self, wanted: Wanted) -> bool:
        """Whether the database was restored, and a row has not agreed with the ledger since.

        Without any restore, a row that has never been compared is neither current nor outdated.
        """
        return self.restored_at != 0 and not self.is_current(wanted)


@dataclass(frozen=True, slots=True)
class Means:
    """The keys and the room that a plan may use.

    Attributes:
        entropy: Random bytes that nobody stores, from which new keys are derived.
        owner: The team's OWNER key, if it is at hand.
        team_key: The key for an unmanaged team's limit, if the team may need a new one.
        spare_anchors: How many more members without an identity may get an anchor key.
        refused: The signers whose records the ledger has just refused: member IDs, or `TEAM`.
        reuses_keys: False once the ledger has refused a stored key, which it had evicted.
    """

    entropy: bytes = field(repr=False)
    owner: Signer | None = None
    team_key: SigningKey | None = None
    spare_anchors: int = 0
    refused: AbstractSet[str] = frozenset()
    reuses_keys: bool = True

    def new_key(self, purpose: str) -> SigningKey:
        return SigningKey(hmac.digest(self.entropy, purpose.encode(), "sha256"))
