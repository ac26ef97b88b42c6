"""A team's SPEND keys and limits on the ledger: see `budgets.py`.

Only a key without a parent is ever delegated, because replacing a parent would lift the limits that
the customer has put on that parent.
"""

import asyncio
import hmac
from asyncio import to_thread
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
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
    Receipt,
    Record,
    Signer,
    SigningKey,
    UnitId,
    UnknownKey,
)
from tallystick.building import _key_records as key_records
from tallystick.environment import MACHINE
from tallystick_gateway import limits
from tallystick_gateway.customers import budgets
from tallystick_gateway.customers.budgets import LIFTED, Budget
from tallystick_gateway.customers.rules import team_full_error
from tallystick_gateway.errors import DatabaseUnavailable, Rejected
from tallystick_gateway.store import customer_leases, customers, key_rows, members
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.members import MAIN, Member

_REMEMBERED_S: Final = 32 * 86_400  # longer than any monthly window
_READS_AT_ONCE: Final = 20


@dataclass(slots=True)
class SpendKeys:
    """Changes one team's keys and limits with its OWNER key. Get it from `open_spend_keys`.

    Attributes:
        status: That of the principal's keys when the change began.
    """

    client: AsyncClient
    database: Database
    team: Customer
    owner: Signer
    unit: UnitId
    status: dict[str, KeyStatus]

    async def ensure_team_key(self, limit: Budget | None = None) -> None:
        """Creates the key that has the team's limit, unless the ledger has it."""
        if self._is_active(self.team.team_key):
            return
        if self.team.is_managed:  # nobody may know it, because it outlives a stolen custody seed
            key = new_key()
            await self._save_team_key(key.public_key.hex())  # or a crash would leave a second key
        else:
            key = budgets.team_key(self.owner, self.team.id, self.client.principal, self.status)
        public = key.public_key.hex()
        if public not in self.status:
            budget = {**LIFTED, **(limit or {})}
            await self._send([budgets.add_key(self.client, self.owner, key)], {public: budget})
        self.status[public] = KeyStatus.ACTIVE
        if self.team.team_key != public:
            await self._save_team_key(public)

    async def _save_team_key(self, public: str) -> None:
        self.team = replace(self.team, team_key=public)
        if await to_thread(customers.find, self.database, self.team.account):
            await to_thread(customers.update, self.database, self.team, "", team_key=public)

    async def set_budget(self, member: Member, budget: Budget, zone: str) -> Receipt | None:
        return await self._send([], {member.first_key: budget}, zone)

    async def set_limit(self, budget: Budget, active: Sequence[Member]) -> None:
        """Changes the team's limit, and brings the members' parentless keys under it."""
        await self.ensure_team_key()
        await self._send(await self._adoptions(active), {self.team.team_key: budget})

    async def register(self, wanted: Sequence[tuple[Member, Budget]], zone: str = "") -> None:
        """Gives each member an active SPEND key with its budget, in one atomic envelope. The keys
        are stored first, so that a repetition after a crash uses them.
        """
        try:
            await self._register(wanted, zone, if_unknown=KeyStatus.ACTIVE)
        except AlreadyExists:  # the ledger has evicted a revoked key
            await self._register(wanted, zone, if_unknown=KeyStatus.REVOKED)

    async def make_room(self, wanted: Sequence[Member]) -> None:
        """If a team is full, frees the keys of removed members whose spending no longer counts."""
        known = await to_thread(members.with_spend_keys, self.database, self.team.account)
        identities = {each.identity for each in (*known, *wanted)} - {"", MAIN}
        if len(identities) <= limits.MAX_TEAM_MEMBERS:
            return
        now_ns = self.client.now_ns()
        keys = await to_thread(key_rows.select, self.database, account=self.team.account)
        needed = {x.member.id for x in keys if not x.key.revoked_at} | {x.id for x in wanted}
        recent = {x.member.id for x in keys if x.key.revoked_at + _REMEMBERED_S >= now_ns // 10**9}
        rows = budgets.by_key(await self.client.limits(signer=self.owner), self.unit)
        freed = []
        records: list[Record] = []
        for member in (x for x in known if x.identity in identities and x.id not in needed):
            own = rows.get(member.first_key, {}).values()
            if member.id not in recent or not any(each.used_at(now_ns) for each in own):
                freed.append(member.with_spend_key(None))
                records += map(key_records.end_limit, own)
                for key in filter(self._is_active, (member.spend_key, member.anchor_key)):
                    public = PublicKey(bytes.fromhex(key))
                    records.append(key_records.revoke_key(public, self.owner.principal))
        if len(identities) - len(freed) > limits.MAX_TEAM_MEMBERS:
            raise team_full_error()
        await budgets.send(self.client, self.owner, records)
        await to_thread(members.save_spend_keys, self.database, freed)

    async def _register(
        self, wanted: Sequence[tuple[Member, Budget]], zone: str, if_unknown: KeyStatus
    ) -> None:
        ready = await to_thread(lambda: [self._with_usable_key(x, if_unknown) for x, _ in wanted])
        rows = budgets.by_key(await self.client.limits(signer=self.owner), self.unit)
        amounts = {}
        moving = {}
        for member, (old, budget) in zip(ready, wanted, strict=True):
            amounts[member.first_key] = budget
            if member.first_key != old.first_key and old.first_key in rows:
                kept = {period: row.amount for period, row in rows[old.first_key].items()}
                amounts[member.first_key] = {**kept, **budget}
                moving[member.id] = member  # stored last, or a crash would lose its old budget
        staying = [each for each in ready if each.id not in moving]
        await to_thread(members.save_spend_keys, self.database, staying)
        records = []
        for member in (each for each in ready if each.spend_key not in self.status):
            key = SigningKey(member.seed)
            records.append(budgets.add_key(self.client, self.owner, key))
            parent = member.anchor_key or self.team.team_key
            if self._is_active(parent):
                records.append(key_records.delegate(key.public_key, bytes.fromhex(parent)))
        await self._send(records, amounts, zone)
        await to_thread(members.save_spend_keys, self.database, moving.values())
        returning = [each for each in ready if each.first_key in self.status]
        await budgets.send(self.client, self.owner, await self._adoptions(returning))

    def _with_usable_key(self, member: Member, if_unknown: KeyStatus) -> Member:
        """Returns a member with an active or an unregistered SPEND key."""
        key = SigningKey(member.seed) if member.seed else new_key()
        while self.team.is_managed and _successor(self.owner, key).public_key.hex() in self.status:
            key = _successor(self.owner, key)  # a crash or a restore has lost this rotation
        if self.status.get(key.public_key.hex(), if_unknown) is not KeyStatus.ACTIVE:
            key = new_key()
        if self._is_active(member.anchor_key):
            return member.with_next_key(key)
        if member.anchor_key in self.status:  # nothing can be spent under a revoked key
            return member.with_spend_key(new_key())
        if key.public_key.hex() in self.status:
            return replace(member.with_next_key(key), anchor_key="")
        return member.with_spend_key(key)

    def _is_active(self, key: str) -> bool:
        return self.status.get(key) is KeyStatus.ACTIVE

    async def _adoptions(self, candidates: Sequence[Member]) -> list[Record]:
        if not self._is_active(self.team.team_key):
            return []
        team_key = bytes.fromhex(self.team.team_key)
        return [
            key_records.delegate(chain[-1], team_key)
            for member, chain in await outside_limit(self.client, self.team, candidates)
            if len(chain) == member.budget_level + 1
        ]

    async def _send(
        self, records: Sequence[Record], amounts: Mapping[str, Budget], zone: str = ""
    ) -> Receipt | None:
        try:
            return await budgets.set_budgets(
                self.client,
                self.owner,
                self.unit,
                amounts,
                before=records,
                zone=zone,
                default_zone=self.team.zone,
            )
        except CapExceeded:
            raise Rejected(
                "The ledger allows %(name)s no more keys or limits. Split it into several.",
                name=self.team.name,
            ) from None


@asynccontextmanager
async def open_spend_keys(
    client: AsyncClient, database: Database, team: Customer, owner: Signer, unit: UnitId
) -> AsyncIterator[SpendKeys]:
    """Waits until no other request changes a team's keys or limits, and reads their state."""
    async with lease(database, team.account):
        stored = await to_thread(customers.find, database, team.account)
        status = {row.key.hex(): row.status for row in await client.keys(signer=owner)}
        yield SpendKeys(client, database, stored or team, owner, unit, status)


@asynccontextmanager
async def lease(database: Database, account: str) -> AsyncIterator[None]:
    """Excludes the other requests that change a team's keys or limits."""
    holder = members.new_id()

    async def renew() -> None:
        while True:
            await asyncio.sleep(limits.CUSTOMER_LEASE_S / 4)
            with suppress(DatabaseUnavailable):
                await to_thread(customer_leases.extend, database, holder)

    while not await to_thread(customer_leases.acquire, database, account, holder):  # noqa: ASYNC110
        await asyncio.sleep(limits.CUSTOMER_LEASE_POLL_S)
    renewal = asyncio.create_task(renew())
    try:
        yield
    finally:
        renewal.cancel()
        with suppress(DatabaseUnavailable):  # it expires, and the caller may have secrets to return
            await to_thread(customer_leases.release, database, holder)


async def outside_limit(
    client: AsyncClient, team: Customer, candidates: Sequence[Member]
) -> list[tuple[Member, tuple[bytes, ...]]]:
    """Returns the members that can spend outside their team's limit, with their delegation chains.
    A chain is empty under mandates, or if the ledger does not reveal it.
    """
    reads = asyncio.Semaphore(_READS_AT_ONCE)
    team_key = bytes.fromhex(team.team_key)

    async def read(member: Member) -> tuple[bytes, ...] | None:
        if (signer := member.payer().signer) is None:
            return ()
        async with reads:
            with suppress(AccessDenied):  # a revoked key spends nothing
                return await delegation_chain(client, signer)
        return None

    # Only the gateway delegates a managed customer's keys.
    unsure = [each for each in candidates if not (team.is_managed and each.identity)]
    chains = await asyncio.gather(*map(read, unsure))
    return [
        (member, chain)
        for member, chain in zip(unsure, chains, strict=True)
        if chain is not None and team_key not in chain
    ]


async def delegation_chain(client: AsyncClient, spender: Signer) -> tuple[bytes, ...]:
    return await client.limits._delegation_chain(spender)  # noqa: SLF001 - not public


async def rotate(
    client: AsyncClient, database: Database, owner: Signer, member: Member
) -> PublicKey:
    """Revokes a managed member's SPEND key by rotating it, and returns the new key."""
    old = SigningKey(member.seed)
    new = _successor(owner, old)
    with suppress(KeyRefused, UnknownKey):  # an earlier attempt has done it
        await client.keys.rotate(new, signer=Signer(old, owner.principal))
    if await client.rows.get(KeyRow, [new.public_key], signer=owner) != [None]:
        await to_thread(members.save_spend_keys, database, [member.with_next_key(new)])
    return new.public_key


async def retire(
    client: AsyncClient, database: Database, team: Customer, member: Member, spender: Signer
) -> None:
    """Revokes an unmanaged member's SPEND key with that key itself.

    Where the key's limits must apply if the member returns, the key is rotated to an anchor key.
    """
    with suppress(KeyRefused, UnknownKey, AccessDenied):  # it is revoked already
        if await _needs_anchor(client, database, team, member, spender):
            anchor = new_key()
            anchored = replace(member, anchor_key=anchor.public_key.hex())
            await to_thread(members.save_spend_keys, database, [anchored])
            with suppress(CapExceeded):
                await client.keys.rotate(anchor, signer=spender)
                return
        await client.keys.revoke(spender.public_key, signer=spender)


async def _needs_anchor(
    client: AsyncClient, database: Database, team: Customer, member: Member, spender: Signer
) -> bool:
    """An anchor counts towards the ledger's cap on active keys, and the number of members without
    an identity is unbounded. So such a member gets an anchor only if it has something to preserve.
    """
    if member.anchor_key:  # a failure or a restore can have lost the rotation
        anchor = bytes.fromhex(member.anchor_key)
        return await client.rows.get(KeyRow, [anchor], signer=spender) == [None]
    if member.identity:
        return True
    ancestors = (await delegation_chain(client, spender))[1:]
    if any(each.hex() != team.team_key for each in ancestors):  # the customer chose that parent
        return True
    if not await _has_spending_to_keep(client, member, spender):
        return False
    others = await to_thread(members.select, database, principal=member.principal, identity="")
    return sum(bool(each.anchor_key) for each in others) < limits.MAX_UNNAMED_ANCHORS


async def _has_spending_to_keep(client: AsyncClient, member: Member, spender: Signer) -> bool:
    rows = await client.limits.of_key(signer=spender)
    own = (row for row in rows if row.subject.hex() == member.first_key)
    if not any(row.used_at(client.now_ns()) for row in own):
        return False
    (key,) = await client.rows.get(KeyRow, [spender.public_key], signer=spender)
    return key is not None and not key.until_ns  # an anchor's expiry would end the next key too


def new_key() -> SigningKey:
    return SigningKey(MACHINE.random_bytes(32))


def _successor(owner: Signer, key: SigningKey) -> SigningKey:
    return SigningKey(hmac.digest(owner.key.seed, b"tallystick/gateway/next" + key.seed, "sha256"))
