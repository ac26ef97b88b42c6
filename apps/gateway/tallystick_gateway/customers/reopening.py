"""Opens a managed customer's account again after a restore of the ledger has lost it."""

from asyncio import to_thread
from contextlib import suppress
from dataclasses import replace
from typing import Final

from tallystick import (
    AccountFlags,
    AccountId,
    AccountRow,
    AlreadyExists,
    Cursor,
    PrincipalId,
    RecordRefused,
    Signer,
    UnknownKey,
)
from tallystick.profile import find_profile
from tallystick.texts.address_book import AccountEntry, load_book
from tallystick_gateway.customers import custody
from tallystick_gateway.customers.lease import lease
from tallystick_gateway.customers.ledger_reads import read_account, read_restores
from tallystick_gateway.customers.managed import Customers
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.store import key_changes, lost_accounts
from tallystick_gateway.store.customers import CLOSED, Customer
from tallystick_gateway.store.wanted import LATEST

_OUT_OF_REACH: Final = (
    "The gateway's OWNER key does not control its account. If the ledger has lost a rotation of "
    "the custody seed, run `tallystick gateway custody recover FILE` with the old seed, and then "
    "`tallystick gateway custody rotate FILE` with a new file. If the database has lost one, "
    "recover with the newer seed. If it has lost a takeover, approve that again."
)


async def with_account(teams: Customers, team: Customer) -> Customer:
    """Returns a managed customer with an account that the gateway controls."""
    client, owner = teams.client, await teams.owner(team)
    if account := await read_account(client, team.id, owner):
        if AccountFlags.CLOSED in account.flags and team.state != CLOSED:
            return await to_thread(key_changes.set_customer_state, teams.database, team, CLOSED)
        return team
    restores = await read_restores(client, [team.wanted], 0)
    if restores.has_kept(team.wanted.cursor) and not await custody.find_owner(client, owner.key):
        raise ConfigurationError(_OUT_OF_REACH)
    try:
        async with lease(teams.database, team.account):
            return await _open_again(teams, team, owner, restores.epoch)
    except AlreadyExists as error:  # it was opened again, and then its key was replaced
        raise ConfigurationError(_OUT_OF_REACH) from error
    except (ConfigurationError, RecordRefused, UnknownKey) as error:
        raise ConfigurationError(
            f"Its account is lost. {error.details} Restart the gateway with a valid "
            "register_key, and it opens the account again."
        ) from error


async def _open_again(teams: Customers, team: Customer, lost: Signer, epoch: int) -> Customer:
    """Registers the same OWNER key. The ledger derives IDs from envelopes, so they are new."""
    client, key, unit = teams.client, lost.key, await teams.unit()
    owner = await custody.find_owner(client, key)
    if owner is None:
        registered = await client.principals.register(key, signer=teams.registrar())
        owner = Signer(key, registered.id)
    opened = [x.account async for x in client.rows(AccountRow, signer=owner) if x.unit == unit]
    if opened:
        account, sequence = opened[0], None
    else:
        new = await client.accounts.open(unit, signer=owner)
        account, sequence = new.id, new.receipt.sequence
    await to_thread(_update_address_book, teams, team, account, owner.principal)
    ids = account.hex(), owner.principal.hex()
    wanted = replace(team.wanted, cursor=Cursor.at(LATEST, epoch), is_unchecked=True)
    return await to_thread(
        lost_accounts.replace_account, teams.database, team, *ids, wanted, sequence
    )


def _update_address_book(
    teams: Customers, lost: Customer, account: AccountId, principal: PrincipalId
) -> None:
    """Gives the seller's names for a customer the new IDs, if the address book is writable."""
    with suppress(ConfigurationError):
        if profile := find_profile(teams.settings.profile):
            book = load_book(profile.parent)
            for name, entry in book.accounts.items():
                if entry.id == lost.id:
                    book.accounts[name] = AccountEntry(account, entry.unit)
            for name, known in book.principals.items():
                if known.hex() == lost.principal:
                    book.principals[name] = principal
            book.save(replace=True)
