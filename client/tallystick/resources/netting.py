"""Netting, which offsets debts and settles only the net amounts: `client.netting`.

    await client.netting.admit(unit, mine, 5_000)                # the issuer
    await client.netting.join(mine, cash, 5_000)                 # a member; may owe 5,000
    await client.payments.transfer(mine, theirs, 300)            # now it owes 300
    await client.netting.close_window(unit)                      # the issuer
    await client.netting.settle_window(unit)

Debts are in a deferred unit, and are settled in another unit. A member that cannot pay blocks the
settlement until the issuer calls `fail_member`.
"""

from tallystick.building.draft import build, require_amount
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.reading.netting_state import NettingState
from tallystick.resources.base import Resource
from tallystick.resources.confirmed_reads import resolve_unit
from tallystick.results import Receipt
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.netting import positions_hash
from tallystick_ledger.records import CreditLimit, Fail, Join, Settle, WindowClose
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2


class Netting(Resource):
    """Manages the members and settlement windows of deferred units."""

    async def admit(
        self,
        unit: UnitId | str,
        account: AccountId | str,
        maximum_debit: int,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Allows an account to join a deferred unit's netting, and sets its maximum debt.

        The account cannot owe anything until its owner joins. For an existing member, a lower
        ceiling applies immediately, but not to existing debt.

        Args:
            unit: The deferred unit.
            account: Any account in that unit.
            maximum_debit: The highest debt limit that `join` may request, in minor units.
            signer: The unit's issuer.
            deadline_s: Timeout in seconds.

        Raises:
            UnitNotFound: The unit does not exist, or the signer is not its issuer.
            AccountNotFound: The account does not exist.
            AccountRefused: The account is closed, in a different unit, or an issuance account.
        """
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        record = build(CreditLimit, unit, self._ids.account(account), require_amount(maximum_debit))
        return await self._connection.send(record, signer, deadline_s)

    async def join(
        self,
        account: AccountId | str,
        settlement_account: AccountId | str,
        maximum_debit: int,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Makes an account a netting member of its deferred unit, or changes its terms.

        To leave, close the account.

        Args:
            account: The account in the deferred unit.
            settlement_account: The account that pays and receives settlements. It cannot be shared
                with another member.
            maximum_debit: How far the account may go below zero, in minor units.
            signer: An OWNER key for both accounts.
            deadline_s: Timeout in seconds.

        Raises:
            AccountNotFound: An account does not exist or is not the signer's.
            AccountRefused: An account is closed, or the settlement account is frozen or in the
                wrong unit.
            NettingRefused: The unit is not deferred, the account was not admitted for this amount,
                the settlement account is in use, or the member has failed and still owes.
            CreditInUse: The account already owes more than `maximum_debit`.
            CapExceeded: The unit has reached its member limit.
        """
        account = self._ids.account(account)
        settlement_account = self._ids.account(settlement_account)
        record = build(Join, account, settlement_account, require_amount(maximum_debit))
        return await self._connection.send(record, signer, deadline_s)

    async def close_window(
        self,
        unit: UnitId | str,
        window: int | None = None,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Closes the open netting window and opens the next one.

        Disputed amounts move to the next window. Net positions stay on hold until settlement.

        Args:
            unit: The deferred unit.
            window: The open window's number, or None to look it up.
            signer: The unit's issuer.
            deadline_s: Timeout in seconds.

        Raises:
            UnitNotFound: The unit does not exist, or the signer is not its issuer.
            NettingRefused: The unit is not deferred, `window` is not the open window, or another
                window still awaits settlement.
        """
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        if window is None:
            window = (await self._require(unit, signer, deadline_s)).unit.open_window
        return await self._connection.send(build(WindowClose, unit, window), signer, deadline_s)

    async def settle_window(
        self,
        unit: UnitId | str,
        expected: NettingState | None = None,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Settles the closed netting window by paying all net positions atomically.

        Args:
            unit: The deferred unit.
            expected: A result of `get`. Settlement fails if the positions have changed since. None
                settles the current positions.
            signer: The unit's issuer.
            deadline_s: Timeout in seconds.

        Raises:
            UnitNotFound: The unit does not exist, or the signer is not its issuer.
            InvalidArgument: No window awaits settlement.
            InsufficientFunds, FundsHeld, AccountRefused, FundsRefused: A member cannot pay or be
                paid. `detail` is its index in `closed`. See `fail_member`.
            NettingRefused: The positions or the window have changed.
        """
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        state = expected or await self._require(unit, signer, deadline_s)
        waiting = state.waiting
        if waiting is None:
            raise InvalidArgument(
                "No netting window is awaiting settlement.", advice="Close a window first."
            )
        content = positions_hash(self._connection.ledger_id, unit, waiting.window, state.closed)
        record = build(Settle, unit, waiting.window, content)
        return await self._connection.send(record, signer, deadline_s)

    async def fail_member(
        self,
        unit: UnitId | str,
        account: AccountId | str,
        window: int | None = None,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Excludes a member that cannot pay, so that the closed netting window can be settled
        without it.

        The member's debts and credits move to the open window, and it cannot take on new debt.

        Args:
            unit: The deferred unit.
            account: The member's account in that unit.
            window: The window's number. Defaults to the one that awaits settlement.
            signer: The unit's issuer.
            deadline_s: Timeout in seconds.

        Raises:
            UnitNotFound: The unit does not exist, or the signer is not its issuer.
            AccountNotFound: The account does not exist in this unit.
            NettingRefused: The account is not a member, or is able to settle.
        """
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        account = self._ids.account(account)
        if window is None:
            window = (await self._require(unit, signer, deadline_s)).unit.open_window - 1
        return await self._connection.send(build(Fail, unit, window, account), signer, deadline_s)

    async def get(
        self,
        unit: UnitId | str,
        account: AccountId | str | None = None,
        *,
        stale: bool = False,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> NettingState | None:
        """Retrieves a deferred unit's netting state.

        The issuer and auditors see everything. Members see only their own part.

        Args:
            unit: The deferred unit.
            account: Also return this account's totals with each counterparty.
            stale: Whether to accept one node's possibly outdated response.
            signer: Signs the request. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds.

        Returns:
            The state, or None if the unit does not exist or is not deferred.

        Raises:
            AccessDenied: The key is not registered, not active, or not allowed to read accounts.
            ConnectionFailed, ProtocolError: The read failed.
        """
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        if account is not None:
            account = self._ids.account(account)
        request = ledger_pb2.GetNettingRequest(
            unit=unit, account=account or b"", options=ledger_pb2.ReadOptions(stale=stale)
        )
        asking = self._connection.read_context(signer, deadline_s)
        return await self._connection.reader.netting(request, *asking)

    async def _require(
        self, unit: UnitId, signer: Signer | None, deadline_s: float | None
    ) -> NettingState:
        state = await self.get(unit, signer=signer, deadline_s=deadline_s)
        if state is None:
            raise InvalidArgument(f"Deferred unit {unit.hex()} not found.")
        return state
