"""The custody seed, from which the OWNER keys of managed customers are derived by index.

The database has the seed, encrypted, and the seller keeps a copy offline. Each index is used once:
it is counted before its key is registered, and the ledger refuses a key that it already knows.
"""

import asyncio
import hmac
from asyncio import to_thread
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from tallystick import (
    AccessDenied,
    AccountFlags,
    AccountRow,
    AlreadyExists,
    AsyncClient,
    Cursor,
    KeyRefused,
    KeyRow,
    KeyStatus,
    MandateRow,
    RecordRefused,
    Scope,
    Signer,
    SigningKey,
    UnknownKey,
)
from tallystick.environment import MACHINE
from tallystick.texts.text_files import read_text, write_text
from tallystick_gateway.customers import budgets, key_records
from tallystick_gateway.customers.lease import lease
from tallystick_gateway.customers.ledger_reads import read_ledger
from tallystick_gateway.customers.plan import key_chains
from tallystick_gateway.customers.teams import Teams
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.store import (
    audit_log,
    custody_seed,
    customers,
    key_changes,
    key_rows,
    lost_accounts,
    members,
)
from tallystick_gateway.store.custody_seed import CustodySeed
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.members import Member
from tallystick_gateway.store.wanted import LATEST

_PREFIX: Final = "tallystick-custody-"
_READS_AT_ONCE: Final = 20
GAP: Final = 1_000  # unused indexes in a row after which a recovery stops


def owner_key(seed: bytes, index: int) -> SigningKey:
    return SigningKey(hmac.digest(seed, b"tallystick/gateway/custody/%d" % index, "sha256"))


def needs_copy(database: Database) -> bool:
    """Whether the seed is in use, but has never been exported."""
    stored = custody_seed.read(database)
    return stored is not None and not stored.is_exported


def export_seed(database: Database, path: Path) -> None:
    """Writes the seed to a new file, with a checksum against mistakes in a handwritten copy."""
    seed = custody_seed.update(database, lambda old: old).seed
    write_seed(path, seed)
    custody_seed.update(database, lambda old: replace(old, is_exported=old.seed == seed))
    audit_log.notify(database, "custody.exported", "custody seed", "")


def write_seed(path: Path, seed: bytes) -> None:
    write_text(path, f"{_PREFIX}{seed.hex()}{_checksum(seed).hex()}\n", mode=0o600, replace=False)


def read_seed(path: Path) -> bytes:
    text = "".join(read_text(path).lower().split())
    with suppress(ValueError):
        data = bytes.fromhex(text.removeprefix(_PREFIX))
        if data[32:] == _checksum(data[:32]):
            return data[:32]
    raise ConfigurationError(
        f"{path} is not a custody seed, or has a typing error.",
        advice="Pass the file from `tallystick gateway custody export`.",
    )


def next_seed(database: Database, path: Path) -> bytes:
    """Writes a new seed to a file, or reads that of an interrupted replacement."""
    if not path.exists():
        write_seed(path, MACHINE.random_bytes(32))
        return read_seed(path)
    seed = read_seed(path)
    known = custody_seed.read(database)
    if not (known and known.is_replacing and known.seed == seed):  # it may be the stolen one
        raise ConfigurationError(f"{path} already exists.", advice="Choose another file.")
    return seed


async def register(client: AsyncClient, database: Database, registrar: Signer) -> Signer:
    """Registers a principal with the OWNER key of the next unused index."""
    await client.status()  # an outage must not use up indexes, whose gap would end a recovery
    while True:
        key, index = await _next_key(client, database)
        try:
            return Signer(key, (await client.principals.register(key, signer=registrar)).id)
        except AlreadyExists:  # revoked, and the database is from before that
            continue
        except (RecordRefused, UnknownKey):
            await to_thread(_give_back, database, index)
            raise


async def recover(teams: Teams, seed: bytes, gap: int = GAP) -> list[tuple[Customer, int]]:
    """Adds the funded accounts of a seed that the database lacks, and returns them with their
    balances. Their old SPEND keys are revoked, and their limits stay.
    """
    client, database, unit = teams.client, teams.database, await teams.unit()
    found, end = [], 0
    by_owner_key = await to_thread(_by_owner_key, database)

    def adopt(*, is_newer: bool = False) -> None:
        """Derives new customers' keys from this seed, unless the database uses another one."""

        def advance(old: CustodySeed) -> CustodySeed:
            if old.seed == seed:
                return replace(old, next_index=max(end, old.next_index), is_exported=True)
            is_replaced = (is_newer or not old.next_index) and not old.is_replacing
            return CustodySeed(seed, end, is_exported=True) if is_replaced else old

        custody_seed.update(database, advance)

    async for index, owner in _scan(client, seed, gap):
        end = index + 1
        for row in [each async for each in client.rows(AccountRow, signer=owner)]:
            account = row.account.hex()
            known = await to_thread(customers.find, database, account)
            if known is None and row.unit == unit:
                known = await _follow_reopened(teams, owner, account, by_owner_key)
            is_used = (
                row.credits_posted or row.credit_limit
            ) and AccountFlags.CLOSED not in row.flags
            stored = await to_thread(members.owner_seeds, database, account)
            if row.unit != unit or not (is_used or known) or stored[:1] == [owner.key.seed]:
                continue
            customer = known or await _recovered(teams, owner, account)
            if stored:  # the database is from before `replace_seed`, so its seed is the stolen one
                await to_thread(adopt, is_newer=True)
            await _take_back(teams, customer, owner, stored[0] if stored else None)
            found.append((customer, row.available))
    if end:  # a seed without customers may be a replaced one
        await to_thread(adopt)
    return found


def _by_owner_key(database: Database) -> dict[bytes, Customer]:
    return {
        SigningKey(seed).public_key: customer
        for customer in customers.managed(database)
        for seed in members.owner_seeds(database, customer.account)
    }


async def _follow_reopened(
    teams: Teams, owner: Signer, account: str, by_owner_key: dict[bytes, Customer]
) -> Customer | None:
    """Gives a customer the account that was opened in place of its lost one, if this is such an
    account: the only one of a principal that was registered with the customer's OWNER key. A thief
    of the old seed may have added other keys and accounts.
    """
    client = teams.client
    first = min(await client.keys(signer=owner), key=lambda row: row.registered_at)
    lost = by_owner_key.get(first.key)
    if lost is None or lost.principal == owner.principal.hex():
        return None
    if [row.account.hex() async for row in client.rows(AccountRow, signer=owner)] != [account]:
        return None
    cursor = Cursor.at(LATEST, (await client.history.cursor(signer=owner)).epoch)
    wanted = replace(lost.wanted, cursor=cursor, is_unchecked=True)
    ids = account, owner.principal.hex()
    async with lease(teams.database, lost.account):
        return await to_thread(
            lost_accounts.replace_account, teams.database, lost, *ids, wanted, None
        )


async def _take_back(teams: Teams, customer: Customer, owner: Signer, old: bytes | None) -> None:
    """Stores a recovered OWNER key, and in the same transaction brings members' rows up to the
    rotations under the `old` key and under this one. A new seed may come before the next plan.
    """
    database = teams.database
    ledger = await read_ledger(teams.client, customer, (), owner, await teams.unit())

    def follow(change: WriteTransaction, member: Member, replaced: Signer) -> None:
        followed, was_removed = key_chains.follow(member, ledger, replaced)
        key = key_chains.successor(owner, followed.seed)  # as release 0.6.0 rotated it
        if key.public_key.hex() in ledger.keys:
            followed = followed.with_next_key(key)
        followed, was_removed_later = key_chains.follow(followed, ledger, owner)
        if was_removed or was_removed_later:
            keys = key_rows.select(database, member_id=member.id, revoked_at=0)
            key_changes.revoke_all(change, [each.key for each in keys])
        members.save_plan(change, [member], [followed])

    def store() -> None:
        with database.change(is_bulk=True) as change:
            if old:
                for member in members.with_spend_keys(database, customer.account):
                    follow(change, member, members.signer_of(customer, old))
            _save(database, customer, owner.key, "recovered")
            customers.change_wanted(database, customer, is_unchecked=True)

    async with lease(database, customer.account):
        await to_thread(store)


async def replace_seed(teams: Teams, seed: bytes) -> tuple[int, list[str]]:
    """Moves all managed customers to a new seed, and revokes everything that a thief of the old
    database could use. Returns their number, and the names of those whose OWNER key a thief has
    replaced. It is safe to repeat.
    """
    database, count, lost = teams.database, 0, []
    new = CustodySeed(seed, is_exported=True, is_replacing=True)
    stored = await to_thread(custody_seed.update, database, lambda x: x if x.seed == seed else new)
    derived = {owner_key(seed, index).seed for index in range(stored.next_index)}
    for customer in await to_thread(customers.managed, database):
        try:
            await _replace_keys(teams, customer, derived)
            count += 1
        except (AccessDenied, UnknownKey, RecordRefused):
            lost.append(customer.name)
    await to_thread(custody_seed.update, database, lambda x: replace(x, is_replacing=False))
    return count, lost


async def _replace_keys(teams: Teams, customer: Customer, derived: set[bytes]) -> None:
    """An OWNER key that is already `derived` from the new seed stays. Replacing it again would
    leave a gap of revoked indexes, which ends a recovery.
    """
    client, database = teams.client, teams.database
    old, *pending = map(
        SigningKey, await to_thread(members.owner_seeds, database, customer.account)
    )
    new = pending[0] if pending else old
    if not (pending or old.seed in derived):
        new, _ = await _next_key(client, database)
    await to_thread(_save, database, customer, old, "", new)
    owner = members.signer_of(customer, new.seed)
    with suppress(AlreadyExists, KeyRefused, UnknownKey):  # an earlier attempt has done it
        await client.keys.add(new, Scope.OWNER, signer=members.signer_of(customer, old.seed))
    if recovery := await client.keys.pending_recovery(signer=owner):
        await client.keys.veto(recovery.key, signer=owner)
    await to_thread(_save, database, customer, new, "rekeyed")
    await _replace_spend_keys(teams, customer, owner)
    for mandate in [each async for each in client.rows(MandateRow, signer=owner)]:
        if mandate.payer_account == customer.id and not mandate.is_over(client.now_ns()):
            await client.mandates.end(mandate.mandate, signer=owner)


async def _replace_spend_keys(teams: Teams, customer: Customer, owner: Signer) -> None:
    """Rotates the members' keys, and revokes all other keys except the team's."""
    database = teams.database

    def retire() -> list[Member]:
        with database.change(is_bulk=True) as change:
            found = members.with_spend_keys(database, customer.account)
            found = [replace(each, is_retiring=True) for each in found]
            members.save(change, found)
        return found

    async with teams.reconciler(customer) as reconciler:
        stolen = await to_thread(retire)
        plan = (await reconciler.run(stolen)).plan
        new = {x.spend_key for x in plan.members} - {x.spend_key for x in stolen}
        kept = {owner.public_key, *map(bytes.fromhex, (plan.team.team_key, *new))}
        await _revoke_others(teams.client, owner, kept)
        if any(each.anchor_key for each in plan.members):  # their anchors are revoked now
            await reconciler.run(await to_thread(members.of_team, database, customer.account))


async def _revoke_others(client: AsyncClient, owner: Signer, kept: set[bytes]) -> None:
    """Repeats until none is left, because another OWNER key can add keys until it is revoked."""
    while others := [
        key_records.revoke_key(row.key, owner.principal)
        for row in reversed(await client.keys(signer=owner))  # a revocation includes newer keys
        if row.status is KeyStatus.ACTIVE and row.key not in kept
    ]:
        await budgets.send(client, owner, others)


async def _recovered(teams: Teams, owner: Signer, account: str) -> Customer:
    """The team's key is the oldest SPEND key. The members' keys were lost with the database."""
    client = teams.client
    team_key = next(x.key for x in await client.keys(signer=owner) if x.scope is Scope.SPEND)
    await _revoke_others(client, owner, {owner.public_key, team_key})
    rows, zone = await client.limits(signer=owner), budgets.UTC
    await budgets.send(
        client, owner, [key_records.end_limit(x) for x in rows if x.subject != team_key]
    )
    for row in (each for each in rows if any(each.zone)):
        zone = await budgets.zone_name(client, row)
    name, principal = f"recovered-{account[:12]}", owner.principal.hex()
    return Customer(account, principal, name, team_key=team_key.hex(), zone=zone, is_managed=True)


async def _scan(client: AsyncClient, seed: bytes, gap: int) -> AsyncIterator[tuple[int, Signer]]:
    start, end = 0, gap
    while start < end:
        indexes = range(start, start := start + _READS_AT_ONCE)
        owners = await asyncio.gather(*(find_owner(client, owner_key(seed, x)) for x in indexes))
        for index, owner in zip(indexes, owners, strict=True):
            if owner is not None:
                end = index + 1 + gap
                yield index, owner


async def find_owner(client: AsyncClient, key: SigningKey) -> Signer | None:
    with suppress(AccessDenied):
        if row := (await client.rows.get(KeyRow, [key.public_key], signer=key))[0]:
            return Signer(key, row.principal)
    return None


async def _next_key(client: AsyncClient, database: Database) -> tuple[SigningKey, int]:
    """Counts indexes until the ledger does not know one's key as active."""
    while True:
        stored = await to_thread(
            custody_seed.update, database, lambda old: replace(old, next_index=old.next_index + 1)
        )
        index = stored.next_index - 1
        if await find_owner(client, key := owner_key(stored.seed, index)) is None:
            return key, index


def _give_back(database: Database, index: int) -> None:
    custody_seed.update(
        database, lambda old: replace(old, next_index=index) if old.next_index == index + 1 else old
    )


def _save(
    database: Database, customer: Customer, key: SigningKey, action: str, *more: SigningKey
) -> None:
    with database.change() as change:
        customers.save(database, change, customer, action, is_managed=True)
        members.save_owner(database, change, customer.account, key, *more)


def _checksum(seed: bytes) -> bytes:
    return hmac.digest(seed, b"tallystick/gateway/custody/checksum", "sha256")[:4]
