"""`client.netting`: sets off debts in a deferred unit, and pays the rest in another unit.

await client.netting.admit(unit, mine, 5_000)                # the operator
await client.netting.join(mine, till, 5_000)                 # a member; may owe 5,000
await client.payments.transfer(mine, theirs, 300)            # now it owes 300
await client.netting.close_window(unit)                      # the operator
await client.netting.settle_window(unit)

A member that cannot pay blocks the settlement until the operator calls `fail_member`.
"""

from tallystick.building.draft import build, require_amount
from tallystick.errors import InvalidArgument, NettingRefused
from tallystick.keys.keyfile import Signer
from tallystick.reading.netting_state import NettingState
from tallystick.resources.base import Resource
from tallystick.results import Receipt
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.netting import positions_hash
from tallystick_ledger.records import CreditLimit, Fail, Join, Settle, WindowClose
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2


class Netting(Resource):
    """Netting, for members and for the operator, who issues the deferred unit."""

    async def admit(
        self,
        unit: UnitId | str,
        account: AccountId | str,
        maximum_debit: int,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt | None:
        """Lets an account join a deferred unit, up to a highest debt. Signed by the unit's issuer.

        The account can owe nothing before its owner joins. For a member this changes the highest
        debt: a lower one applies at once, except to what the member already owes.

        Args:
            unit: The deferred unit.
            account: Any account in it.
            maximum_debit: The highest debt that `join` can ask for, in the unit's smallest step.
            signer: The operator of the netting.
            deadline_s: When to give up.

        Returns:
            None on a ledger with version 1 of the rules: there everybody may join and owe any
            amount, and the issuer cannot prevent it.

        Raises:
            UnitNotFound: There is no such unit, or the signer does not issue it.
            AccountNotFound: There is no such account.
            AccountRefused: It is closed, of another unit, or a unit's issuance account.
        """
        unit = self._ids.unit(unit)
        record = build(CreditLimit, unit, self._ids.account(account), require_amount(maximum_debit))
        try:
            return await self._connection.send(record, signer, deadline_s)
        except NettingRefused as error:
            if error.refusal is Code.UNIT_DEFERRED:
                return None
            raise

    async def join(
        self,
        account: AccountId | str,
        settlement_account: AccountId | str,
        maximum_debit: int,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Makes an account a member of its deferred unit, or changes its terms. Signed by OWNER.

        To leave, close the account.

        Args:
            account: The account in the deferred unit.
            settlement_account: The account in the settlement unit that pays and is paid. No other
                member may use it.
            maximum_debit: How far the account may be below zero, in the unit's smallest step.
            signer: The owner of both accounts.
            deadline_s: When to give up.

        Raises:
            AccountNotFound: The signer has no such account.
            AccountRefused: One is closed, or the settlement account is frozen or of another unit.
            NettingRefused: The unit is not deferred, its issuer did not admit the account up to
                this amount, the settlement account is another member's, or the member failed and
                still owes.
            CreditInUse: It already owes more than that.
            CapExceeded: The unit has as many members as it may.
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
        """Closes the open window of a deferred unit. Signed by the unit's issuer.

        Amounts under dispute move to the next window. Net positions stay on hold until settlement.

        Args:
            unit: The deferred unit.
            window: The number of its open window; None to look it up.
            signer: The operator of the netting.
            deadline_s: When to give up.

        Raises:
            UnitNotFound: There is no such unit, or the signer does not issue it.
            NettingRefused: The unit is not deferred, this is not its open window, or another
                window still waits for settlement.
        """
        unit = self._ids.unit(unit)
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
        """Pays all net positions of the closed window, or none. Signed by the unit's issuer.

        Args:
            unit: The deferred unit.
            expected: An answer of `get`. The ledger refuses to settle if the positions have
                changed since. None to pay whatever they are.
            signer: The operator of the netting.
            deadline_s: When to give up.

        Raises:
            UnitNotFound: There is no such unit, or the signer does not issue it.
            InvalidArgument: No window waits for settlement.
            InsufficientFunds, FundsHeld, AccountRefused, FundsRefused: A member cannot pay or be
                paid: `detail` is the index of its position in `closed`. See `fail_member`.
            NettingRefused: The positions or the window have changed.
        """
        unit = self._ids.unit(unit)
        state = expected or await self._require(unit, signer, deadline_s)
        waiting = state.waiting
        if waiting is None:
            raise InvalidArgument("No window waits for settlement.", advice="Close one first.")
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
        """Removes a member that cannot settle from the closed window. Signed by the unit's issuer.

        Its debts and claims of that window move to the open one, and it may make no new debts.

        Args:
            unit: The deferred unit.
            account: The member's account in it.
            window: The number of the window; None for the one that waits for settlement.
            signer: The operator of the netting.
            deadline_s: When to give up.

        Raises:
            UnitNotFound: There is no such unit, or the signer does not issue it.
            AccountNotFound: There is no such account in the unit.
            NettingRefused: It is not a member, or is able to settle.
        """
        unit = self._ids.unit(unit)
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
        """Reads the netting of a unit. Issuer and auditors see all of it, members their own part.

        Args:
            unit: The deferred unit.
            account: Also return how much this account paid to, and received from, each other one.
            stale: Accept the answer of one node, which may be out of date.
            signer: Whose key signs the request; None for the client's read key or signer.
            deadline_s: When to give up, seconds from now.

        Returns:
            None if there is no such deferred unit.

        Raises:
            AccessDenied: The key is not registered, not active, or reads no accounts at all.
            ConnectionFailed, ProtocolError: No node answered the question.
        """
        unit = self._ids.unit(unit)
        if account is not None:
            account = self._ids.account(account)
        request = ledger_pb2.GetNettingRequest(
            unit=unit, account=account or b"", options=ledger_pb2.ReadOptions(stale=stale)
        )
        asking = self._connection.asking(signer, deadline_s)
        return await self._connection.reader.netting(request, *asking)

    async def _require(
        self, unit: UnitId, signer: Signer | None, deadline_s: float | None
    ) -> NettingState:
        state = await self.get(unit, signer=signer, deadline_s=deadline_s)
        if state is None:
            raise InvalidArgument(f"There is no deferred unit {unit.hex()}.")
        return state
