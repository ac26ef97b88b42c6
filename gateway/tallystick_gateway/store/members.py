"""The members of teams, and the OWNER keys of managed customers. All of it blocks.

A member's row outlives its API key. It keeps the SPEND key on which the ledger counts the member's
spending, so that removing and adding a member resets nothing. Budgets are only on the ledger.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any

from tallystick import AccountId, PrincipalId, Signer, SigningKey
from tallystick_gateway import limits
from tallystick_gateway.errors import AlreadyTaken, Rejected
from tallystick_gateway.store import audit_log, customers
from tallystick_gateway.store.api_keys import ApiKey, ApiKeys, hash_of, new_secret
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.schema import MEMBERS, OWNER_KEYS


@dataclass(frozen=True, slots=True)
class Member:
    """A current or former member of a team.

    Attributes:
        account: The team's account.
        identity: An e-mail address, an OpenID Connect subject, or another lasting name.
        tag: The tag of all API keys that it has had.
        first_key: The first SPEND key of its chain, which the ledger's limits name.
        seed: The private SPEND key.
    """

    account: str
    identity: str
    tag: str
    first_key: str
    seed: bytes = field(repr=False)


def of_team(database: Database, account: str, **equal: Any) -> dict[str, Member]:  # noqa: ANN401
    """Returns a team's current and former members by identity."""
    names = [each.name for each in fields(Member) if each.name != "seed"]
    rows = database.decrypted(MEMBERS, database.rows(MEMBERS, account=account, **equal))
    return {row["identity"]: Member(**{x: row[x] for x in names}, seed=seed) for row, seed in rows}


def first_keys(database: Database, account: str) -> dict[str, str]:
    return {x["identity"]: x["first_key"] for x in database.rows(MEMBERS, account=account)}


def keys_of(keys: ApiKeys, account: str, **equal: str) -> dict[str, ApiKey]:
    """Returns the newest API key of each of a team's members, by identity."""
    found = sorted(keys.select(account=account, parent="", **equal), key=lambda x: not x.revoked_at)
    return {each.member: each for each in found if each.member}


def claim(database: Database, wanted: Sequence[Member], dead: Collection[bytes]) -> list[Member]:
    """Stores members before the ledger learns their keys, and returns what is stored. An existing
    member stays as it is, unless its seed is among the `dead`.
    """
    with database.change(is_quiet=True, is_bulk=True) as change:
        known = of_team(database, wanted[0].account)
        new = [
            replace(each, tag=known.get(each.identity, each).tag)
            for each in wanted
            if each.identity not in known or known[each.identity].seed in dead
        ]
        known |= {each.identity: each for each in new}
        if len(known) > limits.MAX_TEAM_MEMBERS + 1:  # and the team's main key
            raise team_full_error()
        _save(database, change, new)
    return [known[each.identity] for each in wanted]


def issue(
    keys: ApiKeys,
    customer: Customer,
    new: Sequence[tuple[Member, ApiKey, dict[str, str]]],
    *,
    is_new_customer: bool = False,
    owner: SigningKey | None = None,
) -> list[str]:
    """Creates all of these members' API keys or none, and returns their secrets. Each comes with
    its budget for the audit log. `owner` is the key of a new managed customer.
    """
    database, secrets = keys.database, [new_secret() for _ in new]
    with database.change(is_bulk=True) as change:
        if is_new_customer:
            customers.require_free(keys, customer.name)
            customers.save(database, change, customer, "created")
        if owner:
            save_owner(database, change, customer.account, owner)
        require_free(keys, customer.account, [key for _, key, _ in new])
        _save(database, change, [member for member, _, _ in new])
        rows = []
        for (member, key, _), secret in zip(new, secrets, strict=True):
            made = replace(key, hash=hash_of(secret), tag=member.tag, made_at=database.now_s())
            rows.append((made, signer_of(customer, member.seed)))
        keys.insert(change, rows)
        for _, key, budget in (each for each in new if each[2]):
            action = "customer.limited" if is_new_customer else "key.budget_set"
            audit_log.record(change, action, key.name, account=key.account, **budget)
    return secrets


def require_free(keys: ApiKeys, account: str, new: Iterable[ApiKey]) -> None:
    active = {x for x, key in keys_of(keys, account).items() if not key.revoked_at}
    for key in new:
        if key.member in active:
            raise AlreadyTaken("%(member)s is already a member.", "member", member=key.member)
        keys.require_free(key.name)
        active.add(key.member)


def replace_seed(keys: ApiKeys, customer: Customer, member: Member, seed: bytes) -> None:
    """Records that a member's SPEND key was rotated on the ledger."""
    old, new = (signer_of(customer, each) for each in (member.seed, seed))
    with keys.database.change() as change:
        _save(keys.database, change, [replace(member, seed=seed)])
        for key, payer in keys.find(spend_key=old.public_key.hex()):
            keys.set_payer(change, key, replace(payer, signer=new))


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


def remove(keys: ApiKeys, key: ApiKey) -> None:
    """Revokes a member's API key, its children and its copies."""
    with keys.database.change():
        for each in keys.select(spend_key=key.spend_key, parent="", revoked_at=0):
            keys.revoke(each.name)


def forget(database: Database, account: str, identities: Collection[str]) -> None:
    with database.change(is_quiet=True) as change:
        where = MEMBERS.c.account == account, MEMBERS.c.identity.in_(identities)
        change.connection.execute(MEMBERS.delete().where(*where))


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


def team_full_error() -> Rejected:
    return Rejected(
        "A team can have at most %(most)s members, including those that were removed in the last "
        "32 days after spending. Split it into several customers.",
        most=limits.MAX_TEAM_MEMBERS,
    )


def _save(database: Database, change: WriteTransaction, members: Iterable[Member]) -> None:
    cipher, rows = database.cipher(change), [*map(asdict, members)]
    database.put(change, MEMBERS, [x | {"sealed": cipher.encrypt(x["seed"], x)} for x in rows])
