"""The members of teams, and the OWNER keys of managed customers. All of it blocks.

A member's row is never deleted. It keeps its terms, its budget, and the SPEND key on which the
ledger counts its spending, so removing and adding a member resets nothing.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final, Self

from sqlalchemy import func

from tallystick import AccountId, MandateId, PrincipalId, Signer, SigningKey
from tallystick.environment import MACHINE
from tallystick_gateway import limits
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.store import audit_log, customers
from tallystick_gateway.store.changes import reload_keys
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database, Row, WriteTransaction
from tallystick_gateway.store.schema import MEMBERS, OWNER_KEYS
from tallystick_gateway.store.terms import Terms, without
from tallystick_gateway.store.wanted import Wanted

MAIN: Final = "*"  # the identity of the member that has a team's main key
_ID_BYTES: Final = 16
_SEED_BYTES: Final = 32
# The fields that running gateways have loaded with an API key, and all those that a plan changes.
_PAYING: Final = ("seed", "spend_key", "anchor_key")
_PLANNED: Final = (*_PAYING, "earlier_seeds", "first_key", "is_retiring", "wanted_json")


@dataclass(frozen=True, slots=True)
class Member:
    """A current or former member of a team. It pays with a SPEND key, or under mandates.

    Attributes:
        id: Its permanent ID, which is also the tag of its own API key.
        account: The team's account.
        principal: That account's owner.
        identity: An e-mail address or another lasting name. Empty if it is known only by the name
            of its API key: it then has no single sign-on, and leads cannot change it.
        label: What pages call it.
        terms: Those that the seller has set.
        lead_terms: Those that its team's leads have set.
        seed: Its private SPEND key.
        earlier_seeds: Those that `seed` has replaced, oldest first. A restore can revive one.
        spend_key: Its public SPEND key.
        first_key: The SPEND key that has its budget. Later keys descend from that key.
        anchor_key: The key that `first_key` was rotated to when it was retired. Nobody has its
            secret. It keeps the budget in force for the SPEND keys that are delegated under it.
        mandate: Its mandate to the gateway's own provider.
        mandates: Its mandates to other providers, as pairs of principal and mandate.
        joined_at: When it got its first API key; 0 if adding it was interrupted.
        removed_at: When its last API key was revoked; 0 while it has one.
        added_by: The tag of the lead's key that added it, if any.
        is_retiring: Whether its SPEND key is due to be replaced or ended.
        wanted_json: `wanted` as it is stored. Few readers need it decoded.
    """

    id: str
    account: str
    principal: str
    identity: str = ""
    label: str = ""
    terms: Terms = field(default_factory=dict)
    lead_terms: Terms = field(default_factory=dict)
    seed: bytes = field(default=b"", repr=False)
    spend_key: str = ""
    first_key: str = ""
    anchor_key: str = ""
    mandate: str = ""
    mandates: tuple[tuple[str, str], ...] = ()
    joined_at: int = 0
    removed_at: int = 0
    added_by: str = ""
    is_retiring: bool = False
    earlier_seeds: tuple[bytes, ...] = field(default=(), repr=False)
    wanted_json: str = field(default="", repr=False)

    @property
    def is_active(self) -> bool:
        return bool(self.joined_at and not self.removed_at)

    @property
    def seeds(self) -> tuple[bytes, ...]:
        """Its private SPEND keys, oldest first."""
        return (*self.earlier_seeds, self.seed) if self.seed else ()

    @property
    def wanted(self) -> Wanted:
        """Its budget and its key, as the ledger should have them."""
        return Wanted.decode(self.wanted_json)

    def with_wanted(self, wanted: Wanted) -> Self:
        return replace(self, wanted_json=wanted.encode())

    def signer(self, key: SigningKey | None = None) -> Signer:
        """Returns its SPEND key, or another key of its principal."""
        return Signer(key or SigningKey(self.seed), PrincipalId(bytes.fromhex(self.principal)))

    @property
    def has_mandates(self) -> bool:
        return bool(self.mandate or self.mandates)

    @property
    def budget_level(self) -> int:
        """The number of delegations from its SPEND key up to the key that has its budget."""
        return 1 if self.anchor_key else 0

    def payer(self, name: str = "") -> Payer:
        principal = PrincipalId(bytes.fromhex(self.principal))
        return Payer(
            AccountId(bytes.fromhex(self.account)),
            principal,
            Signer(SigningKey(self.seed), principal, name) if self.seed else None,
            MandateId(bytes.fromhex(self.mandate)) if self.mandate else None,
            mandates=tuple(
                (PrincipalId(bytes.fromhex(payee)), MandateId(bytes.fromhex(mandate)))
                for payee, mandate in self.mandates
            ),
            budget_level=self.budget_level,
        )

    def with_sellers_terms(self, given: Terms) -> Self:
        """The seller's values replace those of the team's leads."""
        lead_terms = without(self.lead_terms, given)
        return replace(self, terms={**self.terms, **given}, lead_terms=lead_terms)

    def with_spend_key(self, key: SigningKey | None) -> Self:
        """Returns the member with a SPEND key that has a budget of its own."""
        public = key.public_key.hex() if key else ""
        seed = key.seed if key else b""
        forgotten = replace(self, earlier_seeds=(), is_retiring=False, wanted_json="")
        return replace(forgotten, seed=seed, spend_key=public, first_key=public, anchor_key="")

    def with_next_key(self, key: SigningKey) -> Self:
        """Returns the member with a SPEND key that continues its budget."""
        earlier = self.seeds[-limits.MAX_EARLIER_KEYS :]
        return replace(self, seed=key.seed, spend_key=key.public_key.hex(), earlier_seeds=earlier)

    def with_payer(self, payer: Payer) -> Self:
        new = replace(
            self,
            mandate=payer.mandate.hex() if payer.mandate else "",
            mandates=tuple((payee.hex(), mandate.hex()) for payee, mandate in payer.mandates),
        )
        key = payer.signer.key if payer.signer else None
        return new if key and key.seed == self.seed else new.with_spend_key(key)


def new_id() -> str:
    return MACHINE.random_bytes(_ID_BYTES).hex()


def select(database: Database, **equal: Any) -> list[Member]:  # noqa: ANN401 - columns
    return from_rows(database, database.rows(MEMBERS, **equal))


def find(database: Database, member_id: str) -> Member | None:
    return next(iter(select(database, id=member_id)), None)


def find_all(database: Database, ids: Iterable[str]) -> dict[str, Member]:
    return {each.id: each for each in from_rows(database, database.rows_in(MEMBERS, "id", ids))}


def named(database: Database, account: str, identity: str) -> Member | None:
    found = select(database, account=account, identity=identity) if identity else []
    return next(iter(found), None)


def of_team(database: Database, account: str) -> list[Member]:
    """Returns a team's current and former members."""
    return select(database, account=account)


def count(database: Database, account: str) -> int:
    """Counts a team's current and former members, without verifying their rows."""
    query = func.count().select().where(MEMBERS.c.account == account)
    with database.connect() as connection:
        found: int = connection.execute(query).scalar_one()
    return found


def is_in_use(database: Database, spend_key: str) -> bool:
    return any(each.is_active for each in select(database, spend_key=spend_key))


def unfinished_accounts(database: Database) -> set[str]:
    """Returns the teams that have a member whose row the ledger has yet to confirm."""
    return {row["account"] for row in database.rows(MEMBERS, is_unfinished=1)}


def with_spend_keys(database: Database, account: str) -> list[Member]:
    return [each for each in of_team(database, account) if each.seed]


def save(change: WriteTransaction, members: Iterable[Member]) -> None:
    """Stores members that are new, or that were read in the same change."""
    cipher = change.database.cipher(change)
    rows = []
    for member in members:
        row = {each.name: getattr(member, each.name) for each in fields(Member)}
        sealed = cipher.encrypt(b"".join((member.seed, *member.earlier_seeds)), row)
        is_unfinished = member.is_retiring or member.wanted.is_pending
        rows.append(row | {"sealed": sealed, "is_unfinished": is_unfinished})
    change.database.put(change, MEMBERS, rows)


def update(change: WriteTransaction, member: Member, **values: Any) -> None:  # noqa: ANN401
    """Changes some fields of a member, also for the API keys that running gateways have loaded."""
    save(change, [replace(find(change.database, member.id) or member, **values)])
    reload_keys(change, member_id=member.id)


def save_plan(change: WriteTransaction, old: Sequence[Member], new: Sequence[Member]) -> None:
    """Stores what a plan has changed, and keeps what has changed since `old` was read. A removal,
    a change of terms and a new payer do not wait for the customer's lease.
    """
    changed = [pair for pair in zip(old, new, strict=True) if pair[0] != pair[1]]
    current = find_all(change.database, (before.id for before, _ in changed))
    merged = []
    for before, after in changed:
        stored = current.get(before.id, before)
        values = {x: getattr(after, x) for x in _PLANNED if getattr(after, x) != getattr(before, x)}
        if stored.seed == before.seed:
            row = replace(stored, **values)
            if stored.wanted_json != before.wanted_json:
                row = row.with_wanted(row.wanted.with_later_export(before.wanted, stored.wanted))
            merged.append(row)
            if stored.is_active and values.keys() & _PAYING:
                reload_keys(change, member_id=stored.id)
    save(change, merged)


def release(database: Database, customer: Customer, owner_key: str) -> Customer:
    """Ends the custody of a customer that has taken over its account."""
    with database.change() as change:
        save_owner(database, change, customer.account)
        audit_log.record(
            change,
            "customer.taken_over",
            customer.name,
            account=customer.account,
            owner_key=owner_key,
        )
        customers.change_wanted(database, customer, owner_key=owner_key)
        return customers.save(database, change, customer, "", is_managed=False, takeover="")


def owner_seeds(database: Database, account: AccountId | str) -> list[bytes]:
    """Returns a managed customer's OWNER key, and after it the one that is about to replace it."""
    rows = database.rows(OWNER_KEYS, account=account if isinstance(account, str) else account.hex())
    sealed = b"".join(data for _, data in database.decrypted(OWNER_KEYS, rows))
    return [*_split_seeds(sealed)]


def owners(database: Database, account: str) -> list[Signer]:
    """Returns the signers of `owner_seeds`."""
    customer = customers.find(database, account)
    seeds = owner_seeds(database, account)
    return [signer_of(customer, seed) for seed in seeds] if customer else []


def save_owner(
    database: Database, change: WriteTransaction, account: str, *keys: SigningKey
) -> None:
    """Stores a managed customer's OWNER keys. Without any, it deletes them."""
    change.connection.execute(OWNER_KEYS.delete().where(OWNER_KEYS.c.account == account))
    if keys:
        row = {"account": account}
        sealed = database.cipher(change).encrypt(b"".join(each.seed for each in keys), row)
        database.put(change, OWNER_KEYS, [row], sealed=sealed)


def signer_of(customer: Customer, seed: bytes) -> Signer:
    return Signer(SigningKey(seed), PrincipalId(bytes.fromhex(customer.principal)), customer.name)


def from_rows(database: Database, rows: Iterable[Row]) -> list[Member]:
    names = {x.name for x in fields(Member)} - {"seed", "earlier_seeds", "mandates", "is_retiring"}
    return [
        Member(
            **{name: row[name] for name in names},
            seed=seeds[:_SEED_BYTES],
            earlier_seeds=_split_seeds(seeds[_SEED_BYTES:]),
            mandates=tuple((payee, mandate) for payee, mandate in row["mandates"]),
            is_retiring=bool(row["is_retiring"]),
        )
        for row, seeds in database.decrypted(MEMBERS, rows)
    ]


def _split_seeds(data: bytes) -> tuple[bytes, ...]:
    return tuple(data[start : start + _SEED_BYTES] for start in range(0, len(data), _SEED_BYTES))
