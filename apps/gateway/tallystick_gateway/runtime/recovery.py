"""What a starting worker does about the holds of earlier processes."""

from contextlib import suppress

from tallystick import AccessDenied, AsyncClient, HoldId
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.billing.holds import Holds
from tallystick_gateway.billing.payer import Payee
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.directory import other_journals


async def recover(
    client: AsyncClient,
    holds: Holds,
    payees: list[Payee],
    database: Database,
    *,
    is_first: bool,
    releases: bool,
) -> None:
    """Ends the holds that earlier processes left open.

    The first worker takes over all journals of the directory. With SQLite, no other machine can
    have holds on the accounts, so it also releases those that are in no journal.
    """
    journal = holds.journal
    others = other_journals(database.directory) if is_first else []
    orphans = {}
    if is_first and not database.is_remote:
        known = {hold for each in (journal, *map(Journal, others)) for hold in each.open_holds}
        orphans = await _find_orphans(client, payees, known)
    if orphans and journal.is_new and not releases:
        raise ConfigurationError(
            f"The gateway's journal is missing, but its account has {len(orphans)} open holds. "
            "They may be another gateway's, or this gateway's disk was wiped.",
            advice="Give each gateway its own account. If this is the only one, start it with "
            "--release, which releases these holds without charging for their calls.",
        )
    journal.compact()
    for path in others:
        journal.adopt(path)
    holds.settlement.recover(payees, orphans)


async def _find_orphans(
    client: AsyncClient, payees: list[Payee], known: set[HoldId]
) -> dict[HoldId, Payee]:
    """Returns the open holds to the payees that are not in `known`."""
    found: dict[HoldId, Payee] = {}
    for payee in payees:
        with suppress(*(() if payee.is_own else (AccessDenied, LookupError))):  # it has left
            rows = await client.holds.list_open(payee.account, signer=payee.signer)
            found |= {row.hold: payee for row in rows if row.payee_account == payee.account}
    return {hold: payee for hold, payee in found.items() if hold not in known}
