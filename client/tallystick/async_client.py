"""The asyncio client.

    async with AsyncClient(endpoints, genesis, tls=ca, signer=alice) as client:
        receipt = await client.payments.transfer(mine, theirs, 1_500)
        await client.accounts.freeze(mine)

Most methods are in the groups of `tallystick.resources`. The client itself submits envelopes and
reads their outcomes.

A client is bound to the event loop in which it is first used. Share one client among that loop's
tasks, so that concurrent calls are batched.
"""

from contextlib import suppress
from types import TracebackType
from typing import Self

from tallystick import limits as bounds
from tallystick.base.async_core import AsyncCore
from tallystick.base.method_groups import Group
from tallystick.cross_ledger.bridges import Bridges
from tallystick.errors import ConnectionFailed
from tallystick.resources.accounts import Accounts
from tallystick.resources.audit_log import Trail
from tallystick.resources.cards import Cards
from tallystick.resources.channels import Channels
from tallystick.resources.claims import Claims
from tallystick.resources.confirmed_reads import Confirmed
from tallystick.resources.disputes import Disputes
from tallystick.resources.grants import Grants
from tallystick.resources.history import History
from tallystick.resources.holds import Holds
from tallystick.resources.keys import Keys
from tallystick.resources.limits import Limits
from tallystick.resources.mandates import Mandates
from tallystick.resources.names import Names
from tallystick.resources.netting import Netting
from tallystick.resources.payments import Payments
from tallystick.resources.price_lists import PriceLists
from tallystick.resources.principals import Principals
from tallystick.resources.proofs import Proofs
from tallystick.resources.proposals import Orders
from tallystick.resources.rows import Rows
from tallystick.resources.rules import Rules
from tallystick.resources.units import Units
from tallystick.resources.zones import Zones


class AsyncClient(AsyncCore):
    """An asyncio client for a Tallystick ledger."""

    accounts = Group(Accounts)
    principals = Group(Principals)
    keys = Group(Keys)
    names = Group(Names)
    units = Group(Units)
    payments = Group(Payments)
    bridges = Group(Bridges)
    mandates = Group(Mandates)
    holds = Group(Holds)
    cards = Group(Cards)
    price_lists = Group(PriceLists)
    channels = Group(Channels)
    claims = Group(Claims)
    disputes = Group(Disputes)
    netting = Group(Netting)
    grants = Group(Grants)
    limits = Group(Limits)
    zones = Group(Zones)
    history = Group(History)
    proofs = Group(Proofs)
    trail = Group(Trail)
    orders = Group(Orders)
    rules = Group(Rules)
    rows = Group(Rows)
    confirmed = Group(Confirmed)

    async def __aenter__(self) -> Self:
        """Returns the client, after checking its address book's units if the ledger responds.

        Raises:
            ConfigurationError: The address book contradicts the ledger.
        """
        ids = self._connection.ids
        if ids.directory is not None:
            try:
                with suppress(ConnectionFailed):
                    with_own = not ids.book.units
                    await self.units.load(with_own=with_own, deadline_s=bounds.UNIT_CHECK_S)
            except BaseException:
                await self.close()
                raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Closes the client."""
        await self.close()
