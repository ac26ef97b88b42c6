"""An API key as it is stored, and as it is loaded with its member and its customer.

A key whose member, customer or parent is missing or forged is not loaded. All functions block.
"""

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any, Final

from sqlalchemy import bindparam

from tallystick.environment import MACHINE
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.store import customers, members
from tallystick_gateway.store.customers import PAUSED, Customer
from tallystick_gateway.store.database import Database, JoinedTables, Row, WriteTransaction
from tallystick_gateway.store.members import Member, new_id
from tallystick_gateway.store.schema import API_KEYS, CUSTOMERS, MEMBERS
from tallystick_gateway.store.terms import NOTHING, Terms, combine

UNKNOWN_SECRET: Final = "0" * 16  # ends the hash of a key whose secret nobody has
_POSITION_BITS: Final = 24  # for the keys of one change
_BY_HASH: Final = JoinedTables(
    {
        API_KEYS: API_KEYS.c.hash == bindparam("hash"),
        MEMBERS: MEMBERS.c.id == API_KEYS.c.member_id,
        CUSTOMERS: CUSTOMERS.c.account == API_KEYS.c.account,
    }
)


class _KeyOfMember:
    __slots__ = ()
    tag: str
    member_id: str

    @property
    def is_members_own(self) -> bool:
        """Whether the key is neither a copy nor a child key."""
        return self.tag == self.member_id


@dataclass(frozen=True, slots=True)
class StoredKey(_KeyOfMember):
    """One secret of a member. Its row is never deleted or reused. See `ApiKey` for other fields.

    Attributes:
        terms: Those that were set for this key alone.
        kept_terms: What it had before the database was migrated, where combining terms would give
            something else. Each field applies until the seller next sets that field.
    """

    name: str
    account: str
    member_id: str
    hash: str = ""
    id: str = field(default_factory=new_id)
    tag: str = field(default_factory=new_id)
    parent: str = ""
    label: str = ""
    is_lead: bool = False
    terms: Terms = field(default_factory=dict)
    kept_terms: Terms = field(default_factory=dict)
    made_by: str = ""
    acts_for: str = ""
    made_at: int = 0
    revoked_at: int = 0


@dataclass(frozen=True, slots=True)
class ApiKey(_KeyOfMember):
    """An API key with the terms that apply to it. IDs are hexadecimal, and times Unix seconds.

    Attributes:
        name: Its name; unique among unrevoked keys.
        hash: SHA-256 of the whole key.
        account: The account that pays.
        principal: That account's owner.
        spend_key: The public SPEND key that signs holds; empty under mandates.
        mandate: The mandate to the gateway's own provider, if there is one.
        made_at: When it was created.
        revoked_at: When it was revoked; 0 until then.
        discount: Its discount on the prices of routes, in basis points.
        tag: The random `end_user` of its holds. It stays the same when the key is rotated.
        mandates: Its mandates to other providers, as pairs of principal and mandate.
        expires_at: When it stops working; 0 for never.
        models: The models that it may call; empty for all.
        providers: The providers that may serve it; empty for all.
        regions: The regions in which it may be served; empty for all.
        rate_limit: Its calls per minute, over all workers; 0 for no limit.
        parent: The tag of its parent; empty unless it is a child key.
        label: What the customer calls a child key, or the member whose own key it is.
        max_price: Its price ceiling per million tokens, as in `input=2,output=8`; empty for none.
        member: Like `identity`, but empty for a copy and its children.
        is_lead: Whether its logins may manage its team.
        is_paused: Whether the seller has paused its customer.
        id: Its permanent ID.
        member_id: The permanent ID of its member.
        identity: Its member's identity, if that has one.
        made_by: The tag of the lead's key that was shown its secret, if any.
        acts_for: Where its requests name the member that pays; empty if its own member pays.
    """

    name: str
    hash: str
    account: str
    principal: str
    spend_key: str = ""
    mandate: str = ""
    made_at: int = 0
    revoked_at: int = 0
    discount: int = 0
    tag: str = ""
    mandates: tuple[tuple[str, str], ...] = ()
    expires_at: int = 0
    models: tuple[str, ...] = ()
    providers: tuple[str, ...] = ()
    regions: tuple[str, ...] = ()
    rate_limit: int = 0
    parent: str = ""
    label: str = ""
    max_price: str = ""
    member: str = ""
    is_lead: bool = False
    is_paused: bool = False
    id: str = ""
    member_id: str = ""
    identity: str = ""
    made_by: str = ""
    acts_for: str = ""

    @property
    def family(self) -> str:
        """The tag under which a key and its children share their rate limits."""
        return self.parent or self.tag

    @property
    def needs_secret(self) -> bool:
        """Whether the key has stopped with the key that it was shown to, until it is rotated."""
        return self.hash.endswith(UNKNOWN_SECRET) and not self.revoked_at

    @property
    def is_valid(self) -> bool:
        """Whether the key is neither revoked nor expired."""
        return self.is_valid_at(MACHINE.now_ns())

    def expiry_warning(self, now_ns: int) -> str | None:
        """Says why a new secret for this key does not work, if the key has expired."""
        if self.revoked_at or self.is_valid_at(now_ns):
            return None
        return (
            "The API key has expired, so its new secret works only after "
            f"`tallystick gateway restrict {shlex.quote(self.name)} --expires DATE`."
        )

    def is_valid_at(self, now_ns: int) -> bool:
        return not self.revoked_at and not 0 < self.expires_at * 10**9 <= now_ns


@dataclass(frozen=True, slots=True)
class LoadedKey:
    """An API key with the rows that it was assembled from."""

    key: ApiKey
    stored: StoredKey
    member: Member
    customer: Customer

    @property
    def sellers_terms(self) -> Terms:
        """What the seller has set for a key that is no child key, apart from its team's terms."""
        return combine(self.member.terms, self.stored.terms) | dict(self.stored.kept_terms)

    def payer(self) -> Payer:
        payer = self.member.payer(self.key.name)
        return replace(payer, discount=self.key.discount, tag=bytes.fromhex(self.key.tag))


def why_unusable(key: ApiKey, now_s: int) -> str:
    """Says why a key's terms allow no call at all, or returns an empty text."""
    if 0 < key.expires_at <= now_s:
        return "the expiry has passed"
    for name in ("model", "provider", "region"):
        if getattr(key, f"{name}s") == NOTHING:
            return f"the lists of the key, its member and its team have no {name} in common"
    return ""


def select(database: Database, **equal: Any) -> list[LoadedKey]:  # noqa: ANN401 - columns
    """Returns the matching keys in order of creation."""
    return load(database, by_age(database.rows(API_KEYS, **equal)))


def select_by_hash_fast_path(database: Database, hashed: str) -> list[LoadedKey]:
    """Like `select` for an unrevoked key's hash, but with one query instead of three."""
    key_row, member_row, team_row = database.joined_rows(_BY_HASH, hash=hashed)
    if key_row is None or (key_row["hash"], key_row["revoked_at"]) != (hashed, 0):
        return []
    key = _stored_key_of(key_row)
    if key.parent or member_row is None or team_row is None:
        return load(database, [key_row])
    customer = customers.from_row(team_row)
    return [
        LoadedKey(_assemble(key, key, member, customer), key, member, customer)
        for member in members.from_rows(database, [member_row])
        if (member.id, customer.account) == (key.member_id, key.account)
    ]


def load(database: Database, rows: Iterable[Row]) -> list[LoadedKey]:
    keys = [*map(_stored_key_of, rows)]
    parent_rows = database.rows_in(API_KEYS, "tag", {key.parent for key in keys if key.parent})
    parents = {row["tag"]: _stored_key_of(row) for row in by_age(parent_rows)}
    owners = members.find_all(database, {key.member_id for key in keys})
    teams = customers.find_all(database, {key.account for key in keys})
    found = []
    for key in keys:
        head = parents.get(key.parent, key)
        member = owners.get(key.member_id)
        customer = teams.get(key.account)
        is_orphan = not key.revoked_at and (head.parent or head.revoked_at)
        if member and customer and not is_orphan:
            found.append(LoadedKey(_assemble(key, head, member, customer), key, member, customer))
    return found


def insert(change: WriteTransaction, keys: Sequence[StoredKey]) -> None:
    rows = [
        asdict(key) | {"position": change.revision << _POSITION_BITS | index}
        for index, key in enumerate(keys)
    ]
    change.database.put(change, API_KEYS, rows, revision=change.revision)


def by_age(rows: Iterable[Row]) -> list[Row]:
    return sorted(rows, key=lambda row: row["position"])


def _assemble(key: StoredKey, head: StoredKey, member: Member, customer: Customer) -> ApiKey:
    """`head` is the parent of a child key, and otherwise the key itself."""
    from_seller = combine(customer.terms, member.terms, head.terms) | dict(head.kept_terms)
    return ApiKey(
        key.name,
        key.hash,
        key.account,
        member.principal,
        spend_key=member.spend_key,
        mandate=member.mandate,
        mandates=member.mandates,
        made_at=key.made_at,
        revoked_at=key.revoked_at,
        tag=key.tag,
        parent=key.parent,
        label=member.label if key.is_members_own else key.label,
        member=member.identity if (key.parent or key.tag) == member.id else "",
        is_lead=key.is_lead,
        is_paused=customer.state == PAUSED,
        id=key.id,
        member_id=member.id,
        identity=member.identity,
        made_by=key.made_by,
        acts_for=key.acts_for,
        **combine(from_seller, member.lead_terms),
    )


def _stored_key_of(row: Row) -> StoredKey:
    return StoredKey(**{each.name: row[each.name] for each in fields(StoredKey)})
