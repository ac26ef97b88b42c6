"""The members of teams, and the OWNER keys of managed customers. All of it blocks.

A member is active while it has an unrevoked API key. Its row is never deleted, and keeps its terms
and the SPEND key on which the ledger counts its spending. So removing and adding a member resets
nothing. Budgets are only on the ledger.
"""

from collections.abc import Iterable
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any, Final, Self

from tallystick import AccountId, MandateId, PrincipalId, Signer, SigningKey
from tallystick.environment import MACHINE
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.store import audit_log, customers
from tallystick_gateway.store.changes import reload_keys
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database, Row, WriteTransaction
from tallystick_gateway.store.schema import MEMBERS, OWNER_KEYS
from tallystick_gateway.store.terms import Terms, without

MAIN: Final = "*"  # the identity of the member that has a team's main key
_ID_BYTES: Final = 16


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
        spend_key: Its public SPEND key.
        first_key: The SPEND key that has its budget. Later keys descend from that key.
        anchor_key: The key that `first_key` was rotated to when it was retired. Nobody has its
            secret. It keeps the budget in force for the SPEND keys that are delegated under it.
        mandate: Its mandate to the gateway's own provider.
        mandates: Its mandates to other providers, as pairs of principal and mandate.
        joined_at: When it got its first API key; 0 if adding it was interrupted.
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
        return replace(self, seed=seed, spend_key=public, first_key=public, anchor_key="")

    def with_next_key(self, key: SigningKey) -> Self:
        """Returns the member with a SPEND key that continues its budget."""
        return replace(self, seed=key.seed, spend_key=key.public_key.hex())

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
    return _members_of(database, database.rows(MEMBERS, **equal))


def find(database: Database, member_id: str) -> Member | None:
    return next(iter(select(database, id=member_id)), None)


def find_all(database: Database, ids: Iterable[str]) -> dict[str, Member]:
    return {each.id: each for each in _members_of(database, database.rows_in(MEMBERS, "id", ids))}


def named(database: Database, account: str, identity: str) -> Member | None:
    found = select(database, account=account, identity=identity) if identity else []
    return next(iter(found), None)


def of_team(database: Database, account: str) -> list[Member]:
    """Returns a team's current and former members."""
    return select(database, account=account)


def with_spend_keys(database: Database, account: str) -> list[Member]:
    return [each for each in of_team(database, account) if each.seed]


def save(change: WriteTransaction, members: Iterable[Member]) -> None:
    """Stores members that are new, or that were read in the same change."""
    cipher = change.database.cipher(change)
    rows = [row | {"sealed": cipher.encrypt(row["seed"], row)} for row in map(asdict, members)]
    change.database.put(change, MEMBERS, rows)


def update(change: WriteTransaction, member: Member, **values: Any) -> None:  # noqa: ANN401
    """Changes some fields of a member, also for the API keys that running gateways have loaded."""
    save(change, [replace(find(change.database, member.id) or member, **values)])
    reload_keys(change, member_id=member.id)


def save_spend_keys(database: Database, members: Iterable[Member]) -> None:
    """Stores new members, and only the SPEND keys of the others."""
    wanted = {each.id: each for each in members}
    with database.change(is_bulk=True) as change:
        known = find_all(database, wanted)
        save(change, [each for each in wanted.values() if each.id not in known])
        for old in known.values():
            new = wanted[old.id]
            if spend_key_of(new) != spend_key_of(old):
                update(change, old, **spend_key_of(new))


def spend_key_of(member: Member) -> dict[str, Any]:
    """Returns the fields that describe a member's SPEND key."""
    return {x: getattr(member, x) for x in ("seed", "spend_key", "first_key", "anchor_key")}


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
        return customers.save(database, change, customer, "", is_managed=False, takeover="")


def owner_seeds(database: Database, account: AccountId | str) -> list[bytes]:
    """Returns a managed customer's OWNER key, and after it the one that is about to replace it."""
    rows = database.rows(OWNER_KEYS, account=account if isinstance(account, str) else account.hex())
    sealed = b"".join(data for _, data in database.decrypted(OWNER_KEYS, rows))
    return [sealed[start : start + 32] for start in range(0, len(sealed), 32)]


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


def _members_of(database: Database, rows: Iterable[Row]) -> list[Member]:
    names = {each.name for each in fields(Member)} - {"seed", "mandates"}
    return [
        Member(
            **{name: row[name] for name in names},
            seed=seed,
            mandates=tuple((payee, mandate) for payee, mandate in row["mandates"]),
        )
        for row, seed in database.decrypted(MEMBERS, rows)
    ]
