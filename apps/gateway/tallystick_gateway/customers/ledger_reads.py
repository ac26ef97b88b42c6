"""Reads what the ledger has for a team: the inputs of a plan, and the chains that really pay."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from tallystick import (
    AccessDenied,
    AccountId,
    AccountRow,
    AsyncClient,
    Cursor,
    KeyStatus,
    MandateRow,
    Signer,
    SigningKey,
    UnitId,
)
from tallystick_gateway.customers import budgets
from tallystick_gateway.customers.plan import LedgerRows, Restores, key_chains
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.members import Member
from tallystick_gateway.store.wanted import Wanted

_READS_AT_ONCE: Final = 20


async def read_restores(client: AsyncClient, rows: Iterable[Wanted], restored_at: int) -> Restores:
    """Returns the restores that concern these rows. Read them before the ledger's rows, so that a
    restore between the two reads makes the rows' new cursors count as discarded.
    """
    since_start = await client.history.restore_since(0)
    if since_start is None:
        return Restores(restored_at=restored_at)
    cursors = {each for wanted in rows for each in wanted.cursors if each}
    last_kept = {0: since_start.last_sequence}
    for epoch in {Cursor(each).epoch for each in cursors} - {0, since_start.epoch}:
        if restore := await client.history.restore_since(epoch):
            last_kept[epoch] = restore.last_sequence
    return Restores(since_start.epoch, last_kept, restored_at)


async def read_ledger(
    client: AsyncClient,
    team: Customer,
    members: Sequence[Member],
    owner: Signer | None,
    unit: UnitId,
) -> LedgerRows:
    """Reads with the OWNER key, or else with any key of these members.

    Raises:
        AccessDenied: The OWNER key is not active.
    """
    ledger = LedgerRows(client.ledger_id, unit, client.now_ns())
    for reader in [owner] if owner else _spend_keys(members):
        try:
            keys = await client.keys(signer=reader)
            rows = budgets.by_key(await client.limits(signer=reader), unit)
        except AccessDenied:
            if owner:
                raise
        else:
            ledger = replace(ledger, keys={row.key.hex(): row for row in keys}, limits=rows)
            break
    spenders = {}
    for member in members:
        newest = member
        if owner and team.is_managed:
            newest, _ = key_chains.follow(member, ledger, owner)
        if live := key_chains.live_key(newest, ledger):
            spenders[member.id] = member.signer(live)
    chains = await read_chains(client, spenders)
    return replace(ledger, chains=chains, without_mandate=await _without_mandate(client, members))


async def read_active_keys(client: AsyncClient, members: Sequence[Member]) -> set[str]:
    """Returns the active keys of a team, or none if none of these members' keys is active."""
    for reader in _spend_keys(members):
        with suppress(AccessDenied):
            rows = await client.keys(signer=reader)
            return {row.key.hex() for row in rows if row.status is KeyStatus.ACTIVE}
    return set()


async def read_chains(
    client: AsyncClient, spenders: Mapping[str, Signer]
) -> dict[str, tuple[str, ...]]:
    """Returns the delegation chain of each key, and leaves out the keys that are not active."""
    reads, chains = asyncio.Semaphore(_READS_AT_ONCE), {}

    async def read(name: str, spender: Signer) -> None:
        async with reads:
            with suppress(AccessDenied):
                chains[name] = tuple(each.hex() for each in await delegation_chain(client, spender))

    await asyncio.gather(*(read(*each) for each in spenders.items()))
    return chains


async def delegation_chain(client: AsyncClient, spender: Signer) -> tuple[bytes, ...]:
    return await client.limits._delegation_chain(spender)  # noqa: SLF001 - not public


def _spend_keys(members: Sequence[Member]) -> Iterator[Signer]:
    for member in sorted(members, key=lambda each: not each.is_active):
        yield from (member.signer(SigningKey(seed)) for seed in reversed(member.seeds))


async def _without_mandate(client: AsyncClient, members: Sequence[Member]) -> set[str]:
    active = [each for each in members if each.is_active and each.mandate]
    mandates = {each.id: x for each in active if (x := each.payer().mandate)}
    rows = await client.rows.get(MandateRow, [*mandates.values()]) if mandates else []
    return {member for member, row in zip(mandates, rows, strict=True) if row is None}


async def read_account(
    client: AsyncClient, account: AccountId | str, signer: Signer
) -> AccountRow | None:
    """Returns an account, or None if the ledger lacks it or the signer may not read it."""
    with suppress(AccessDenied):
        return await client.accounts.get(account, signer=signer)
    return None
