"""A team's members, each with an API key and a budget. The commands, the admin API and the console
all use this module.

Adding members takes three steps: their SPEND keys are stored, one atomic envelope registers them
with their budgets, and one transaction creates their API keys. Nobody can use the result of the
first two steps, and a repetition takes it over. So a crash adds all members or none.
"""

import hashlib
import hmac
import json
import unicodedata
from asyncio import to_thread
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from tallystick import (
    AccessDenied,
    AlreadyExists,
    AsyncClient,
    CapExceeded,
    KeyRefused,
    KeyRow,
    KeyStatus,
    PublicKey,
    Record,
    Signer,
    SigningKey,
    UnitId,
    UnknownKey,
)
from tallystick.building import _key_records as key_records
from tallystick.environment import MACHINE
from tallystick.texts.address_book import require_name
from tallystick_gateway import limits
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.payer import UNLIMITED
from tallystick_gateway.customers import budgets
from tallystick_gateway.customers.budgets import WINDOWS, Budget, Limits
from tallystick_gateway.errors import NotFound, Rejected
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import audit_log, customers, members
from tallystick_gateway.store.api_keys import MAIN, ApiKey, ApiKeys, Restrictions, inherit
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.members import Member, signer_of

_REMEMBERED_S: Final = 32 * 86_400  # longer than any monthly window


@dataclass(frozen=True, slots=True)
class NewMember:
    """A member to add.

    Attributes:
        identity: An e-mail address, an OpenID Connect subject, or another lasting name.
        budget: Empty for the team's default.
        name: Its API key's name; by default one that is derived from the identity.
        label: What pages call it; by default its identity.
        restrictions: They can only narrow those of the team's main key.
        is_lead: Whether a login with its key may manage the team, and see all of its calls.
    """

    identity: str
    budget: Budget = field(default_factory=dict)
    name: str = ""
    label: str = ""
    restrictions: Restrictions = field(default_factory=Restrictions)
    is_lead: bool = False


@dataclass(frozen=True, slots=True)
class TeamState:
    """A team's limit, and its members' API keys and budgets by identity, without lifted limits."""

    limit: Limits
    keys: dict[str, ApiKey]
    budgets: dict[str, Limits]


class Teams:
    """`owner` is the OWNER key of an unmanaged customer, which adding a member or changing a budget
    needs. Each method can raise `Rejected`, `NotFound` and the SDK's errors.
    """

    def __init__(
        self, client: AsyncClient, keys: ApiKeys, settings: Settings, owner: Signer | None = None
    ) -> None:
        self.client = client
        self.keys = keys
        self.database = keys.database
        self.settings = settings
        self.amounts = AmountFormat(client, settings.unit)
        self._owner = owner

    async def customer(self, name_or_account: str) -> Customer:
        return await to_thread(customers.get, self.database, name_or_account)

    async def key_of(self, team: Customer, identity: str) -> ApiKey | None:
        """Returns a member's API key. It is revoked if the member was removed."""
        identity = identity if identity == MAIN else normalize(identity)
        found = await to_thread(members.keys_of, self.keys, team.account, member=identity)
        return found.get(identity)

    async def identity_of(self, team: Customer, text: str) -> str:
        """Returns the identity of the member whose API key has this name, or else the text."""
        keys = (
            await to_thread(self.keys.select, account=team.account, name=text)
            if text.isprintable()
            else []
        )
        return next((each.member for each in keys if each.member and not each.parent), text)

    async def state(self, team: Customer) -> TeamState:
        known = await to_thread(members.first_keys, self.database, team.account)
        keys = await to_thread(members.keys_of, self.keys, team.account)
        rows = await self._limits_in_force(team)
        own = {identity: rows.get(key, {}) for identity, key in known.items()}
        return TeamState(rows.get(team.team_key, {}), {x: keys[x] for x in keys if x in own}, own)

    async def limit(self, team: Customer) -> Limits:
        return (await self._limits_in_force(team)).get(team.team_key, {})

    async def _limits_in_force(self, team: Customer) -> dict[str, Limits]:
        for reader in await self.readers(team):
            with suppress(AccessDenied):  # the customer has revoked this key
                rows = await self.client.limits(signer=reader)
                return budgets.by_key((x for x in rows if x.amount < UNLIMITED), await self.unit())
        return {}

    async def add(self, team: Customer, new: Sequence[NewMember]) -> list[tuple[str, str]]:
        """Adds all of these members or none. Returns the name and the secret of each API key.

        A member that was removed keeps its calls and what it has spent.
        """
        owner, keys = await self.owner(team), await self._new_keys(team, new)
        if len(new) > limits.MAX_TEAM_MEMBERS:
            raise members.team_full_error()
        team = await self._with_team_key(team, owner)
        default = json.loads(team.default_budget or "{}")
        given = [x.budget or ({} if x.identity == MAIN else default) for x in new]
        wanted = {
            key.member: dict.fromkeys(WINDOWS) | dict(x) for key, x in zip(keys, given, strict=True)
        }
        try:
            added = await self._register(team, owner, wanted)
        except AlreadyExists:  # a concurrent request, or a key that the ledger has evicted
            await to_thread(members.require_free, self.keys, team.account, keys)
            added = await self._register(team, owner, wanted, is_retry=True)
        details = [budgets.describe(self.amounts, each) for each in given]
        rows = [*zip(added, keys, details, strict=True)]
        secrets = await to_thread(members.issue, self.keys, team, rows)
        return [(key.name, secret) for key, secret in zip(keys, secrets, strict=True)]

    async def add_authorized(
        self, team: Customer, new: NewMember, spender: Signer, team_key: str
    ) -> str:
        """Adds a member whose SPEND key and budget an unmanaged team has signed by itself."""
        (key,) = await self._new_keys(team, [new])
        if team.is_managed or spender.principal.hex() != team.principal:
            raise Rejected("This key does not belong to %(name)s.", name=team.name)
        wanted = replace(
            new_member(team, key.member), first_key=spender.public_key.hex(), seed=spender.key.seed
        )
        known = await to_thread(members.of_team, self.database, team.account)
        old = {each.seed for each in known.values()}
        (member,) = await to_thread(members.claim, self.database, [wanted], old)
        if team_key and team_key != team.team_key:
            await to_thread(customers.update, self.database, team, "", team_key=team_key)
        return (await to_thread(members.issue, self.keys, team, [(member, key, {})]))[0]

    async def rotate(self, team: Customer, identity: str) -> str:
        """Replaces the secret of a member's API key, which ends its logins and child keys."""
        return await to_thread(self.keys.rotate, (await self._active_key(team, identity)).name)

    async def remove(self, team: Customer, identity: str) -> None:
        """Revokes a member's API keys, which ends its logins."""
        await to_thread(members.remove, self.keys, await self._active_key(team, identity))

    async def set_budget(self, team: Customer, identity: str, budget: Budget) -> None:
        key, owner = await self._active_key(team, identity), await self.owner(team)
        known = await to_thread(members.of_team, self.database, team.account, identity=key.member)
        await self._record("key.budget_requested", key.name, team, budget)  # in case of a crash
        await self._set_limits(team, owner, known[key.member].first_key, budget)
        await self._record("key.budget_set", key.name, team, budget)

    async def set_limit(self, team: Customer, budget: Budget) -> None:
        """Changes the limit for all of a team's members together."""
        owner = await self.owner(team)
        team = await self._with_team_key(team, owner)
        await self._record("customer.limit_requested", team.name, team, budget)
        await self._set_limits(team, owner, team.team_key, budget)
        await self._record("customer.limited", team.name, team, budget)

    async def set_default_budget(self, team: Customer, budget: Budget) -> None:
        """Changes the budget of the members that are added without one from now on."""
        merged = json.loads(team.default_budget or "{}") | dict(budget)
        text = json.dumps({name: amount for name, amount in merged.items() if amount is not None})
        await to_thread(customers.update, self.database, team, "changed", default_budget=text)

    async def change(
        self, team: Customer, identity: str, budget: Budget, wanted: Restrictions
    ) -> None:
        """Changes a member's budget, and its models and expiry within those of the main key."""
        key = await self._active_key(team, identity)
        new = new_key(team, NewMember(identity, restrictions=wanted), await self.key_of(team, MAIN))
        if budget:
            await self.set_budget(team, identity, budget)
        narrowed = Restrictions(models=new.models, expires_at=new.expires_at)
        await to_thread(self.keys.restrict, key.name, narrowed)

    async def retire_spend_key(self, key: ApiKey) -> bool:
        """Replaces the SPEND key of a revoked API key, if it is a managed customer's."""
        if not (team := await self.customer(key.account)).is_managed:
            return False
        only = {"identity": key.member} if key.member else {}  # a copy has only the SPEND key
        for each in (
            await to_thread(members.of_team, self.database, team.account, **only)
        ).values():
            if SigningKey(each.seed).public_key.hex() == key.spend_key:
                await self.replace_spend_key(team, await self.owner(team), each)
                return True
        return bool(key.member)  # it was already replaced

    async def replace_spend_key(self, team: Customer, owner: Signer, member: Member) -> PublicKey:
        """Revokes a managed member's SPEND key by rotating it, so that its spending still counts.
        Returns the new key.
        """
        new = _successor(owner, member.seed)
        with suppress(KeyRefused, UnknownKey):  # an earlier attempt has done it
            await self.client.keys.rotate(new, signer=signer_of(team, member.seed))
        if await self.client.rows.get(KeyRow, [new.public_key], signer=owner) != [None]:
            await to_thread(members.replace_seed, self.keys, team, member, new.seed)
        return new.public_key

    async def owner(self, team: Customer) -> Signer:
        if seeds := await to_thread(members.owner_seeds, self.database, team.account):
            return signer_of(team, seeds[0])
        if self._owner is None or self._owner.principal.hex() != team.principal:
            raise Rejected(
                "This needs the OWNER key of %(name)s, which the gateway does not hold. Its owner "
                "signs with `tallystick gateway authorize`.",
                name=team.name,
            )
        return self._owner

    async def readers(self, team: Customer) -> list[Signer]:
        """Returns the keys that may be able to read a customer's account."""
        payers = await to_thread(customers.spenders, self.keys, [team.id])
        return [each.signer for each in payers if each.signer]

    async def unit(self) -> UnitId:
        row = await self.client.accounts.get(self.settings.account)
        if row is None:
            raise NotFound("The gateway's own account was not found on the ledger.")
        return row.unit

    async def _record(self, action: str, subject: str, team: Customer, budget: Budget) -> None:
        details = budgets.describe(self.amounts, budget) | {"account": team.account}
        await to_thread(audit_log.notify, self.database, action, subject, "", **details)

    async def _active_key(self, team: Customer, identity: str) -> ApiKey:
        key = await self.key_of(team, identity)
        if key is None or key.revoked_at:
            raise NotFound(f"{team.name} has no member {identity}.")
        return key

    async def _new_keys(self, team: Customer, new: Sequence[NewMember]) -> list[ApiKey]:
        customers.require_open(team)
        main = await self.key_of(team, MAIN)
        keys = [new_key(team, each, main) for each in new]
        await to_thread(members.require_free, self.keys, team.account, keys)
        return keys

    async def _with_team_key(self, team: Customer, owner: Signer) -> Customer:
        if team.team_key:
            return team
        key = SigningKey(MACHINE.random_bytes(32))
        await budgets.send(self.client, owner, [budgets.add_key(self.client, owner, key)])
        return await to_thread(customers.adopt_team_key, self.database, team, key.public_key.hex())

    async def _set_limits(self, team: Customer, owner: Signer, key: str, budget: Budget) -> None:
        client, unit = self.client, await self.unit()
        known = budgets.by_key(await client.limits(signer=owner), unit).get(key, {})
        await budgets.send(
            client, owner, budgets.limit_records(client, key, unit, team.zone, budget, known)
        )

    async def _register(
        self, team: Customer, owner: Signer, wanted: Mapping[str, Budget], *, is_retry: bool = False
    ) -> list[Member]:
        """Makes sure that each member has an active SPEND key with its budget."""
        client, unit = self.client, await self.unit()
        status = {row.key: row.status for row in await client.keys(signer=owner)}
        rows = budgets.by_key(await client.limits(signer=owner), unit)
        known = await to_thread(members.of_team, self.database, team.account)
        await self._make_room(team, owner, known, wanted, (status, rows))

        def newest(member: Member) -> SigningKey:
            key = SigningKey(member.seed)  # a crash or a restore can have lost its rotations
            while team.is_managed and _successor(owner, key.seed).public_key in status:
                key = _successor(owner, key.seed)
            return key

        missing = KeyStatus.REVOKED if is_retry else KeyStatus.ACTIVE
        dead = {
            known[each].seed
            for each in wanted.keys() & known.keys()
            if status.get(newest(known[each]).public_key, missing) is not KeyStatus.ACTIVE
        }
        fresh = await to_thread(lambda: [new_member(team, each) for each in wanted])
        added, records = [], list[Record]()
        for member in await to_thread(members.claim, self.database, fresh, dead):
            key, first = newest(member), member.first_key
            if key.public_key not in status:
                records.append(budgets.add_key(client, owner, key))
            records.append(key_records.delegate(key.public_key, bytes.fromhex(team.team_key)))
            budget, windows = wanted[member.identity], rows.get(first, {})
            records += budgets.limit_records(client, first, unit, team.zone, budget, windows)
            added.append(replace(member, seed=key.seed))
        try:
            await budgets.send(client, owner, records)
        except CapExceeded:
            raise Rejected(
                "The ledger allows %(name)s no more keys or limits. Split it into several.",
                name=team.name,
            ) from None
        return added

    async def _make_room(
        self,
        team: Customer,
        owner: Signer,
        known: Mapping[str, Member],
        wanted: Mapping[str, Budget],
        ledger: tuple[Mapping[PublicKey, KeyStatus], Mapping[str, Limits]],
    ) -> None:
        """If a team is full, forgets the removed members whose spending no longer counts."""
        if len({*known, *wanted} - {MAIN}) <= limits.MAX_TEAM_MEMBERS:
            return
        (status, rows), now_ns = ledger, self.client.now_ns()
        keys = await to_thread(members.keys_of, self.keys, team.account)
        gone, records = [], list[Record]()
        for identity in known.keys() - {*wanted, MAIN}:
            member, removed_at = (
                known[identity],
                keys[identity].revoked_at if identity in keys else 1,
            )
            own = rows.get(member.first_key, {}).values()
            is_old = removed_at + _REMEMBERED_S < now_ns // 10**9
            if removed_at and (is_old or not any(each.used_at(now_ns) for each in own)):
                gone.append(identity)
                records += map(key_records.end_limit, own)
                if status.get(key := SigningKey(member.seed).public_key) is KeyStatus.ACTIVE:
                    records.append(key_records.revoke_key(key, owner.principal))
        await budgets.send(self.client, owner, records)
        await to_thread(members.forget, self.database, team.account, gone)


def normalize(identity: str) -> str:
    """Returns a member's identity as it is stored. E-mail addresses ignore case."""
    identity = clean(identity, "member", limits.MAX_IDENTITY_CHARACTERS)
    if identity in {"", MAIN}:
        raise Rejected("A member needs an e-mail address or another name.", "member")
    return identity.lower() if "@" in identity else identity


def clean(text: str, name: str, most: int = limits.MAX_LABEL_CHARACTERS) -> str:
    """Returns a name in any script without surplus spaces, or rejects the field `name`."""
    text = unicodedata.normalize("NFC", " ".join(text.split()))
    joiners = dict.fromkeys([0x200C, 0x200D])  # Persian and Indic scripts need them
    if len(text) > most or not text.translate(joiners).isprintable():
        raise Rejected("Expected at most %(most)s printable characters.", name, most=most)
    return text


def new_member(team: Customer, identity: str) -> Member:
    key, tag = SigningKey(MACHINE.random_bytes(32)), MACHINE.random_bytes(16).hex()
    return Member(team.account, identity, tag, key.public_key.hex(), key.seed)


def new_key(team: Customer, new: NewMember, main: ApiKey | None) -> ApiKey:
    """Returns a member's API key, without its secret and its SPEND key."""
    is_main = new.identity == MAIN and new.is_lead
    identity = MAIN if is_main else normalize(new.identity)
    derived = hashlib.sha256(f"{team.account} {identity}".encode()).hexdigest()[:12]
    key = ApiKey(
        require_name(new.name or f"{team.name[:50]}.{derived}"),
        "",
        team.account,
        team.principal,
        label=clean(new.label, "name"),
        member=identity,
        is_lead=new.is_lead,
        **dict(new.restrictions),
    )
    if main is None:
        return key
    if main.models and (others := {*key.models} - {*main.models}):
        raise Rejected("The team may not call the model %(model)s.", "models", model=min(others))
    return replace(key, **inherit(key, main))


def _successor(owner: Signer, seed: bytes) -> SigningKey:
    return SigningKey(hmac.digest(owner.key.seed, b"tallystick/gateway/next" + seed, "sha256"))
