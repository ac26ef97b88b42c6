"""`client.accounts`: opens, freezes, closes and reads accounts.

account = (await client.accounts.open("usd")).id
available = await client.accounts.balance(account)
"""

from collections.abc import Sequence

from tallystick.building.draft import build
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.resources.base import Resource
from tallystick.results import Created, Receipt
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.limits import MAX_RECORDS
from tallystick_ledger.records import Account, AccountOperation, Suspend, SuspendOperation
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import AccountRow
from tallystick_proto.v1 import ledger_pb2


class Accounts(Resource):
    """Opens and reads accounts of the signer's principal."""

    async def open(
        self, unit: UnitId | str, *, signer: Signer | None = None, deadline_s: float | None = None
    ) -> Created[AccountId]:
        """Opens an account of the signer's principal. Signed by an OWNER key.

        Args:
            unit: The unit of its balance.
            signer: Who will own it.
            deadline_s: When to give up.

        Returns:
            The account's id.

        Raises:
            UnitNotFound: There is no such unit.
            CapExceeded: The principal has too many accounts.
        """
        unit = self._ids.unit(unit)
        (created,) = await self.open_many(unit, 1, signer=signer, deadline_s=deadline_s)
        return created

    async def open_many(
        self,
        unit: UnitId | str,
        count: int,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> list[Created[AccountId]]:
        """Opens 1 to 8,190 accounts in one envelope; otherwise like `open`.

        The envelope is ATOMIC: it opens all of them or none.
        """
        unit = self._ids.unit(unit)
        if not 1 <= count <= MAX_RECORDS:
            raise InvalidArgument(f"{count} accounts do not fit into one envelope.")
        record = build(Account, AccountOperation.OPEN, unit)
        ids, receipt = await self._connection.make(
            lambda draft: [AccountId(draft.add_creating(record)) for _ in range(count)],
            signer,
            deadline_s,
            atomic=True,
        )
        return [Created(account, receipt) for account in ids]

    async def freeze(
        self,
        account: AccountId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Freezes an account: it can neither pay nor be paid. Its open holds stay.

        Raises:
            AccountNotFound: The signer has no such account.
            AccountRefused: It is already frozen or closed.
        """
        account = self._ids.account(account)
        return await self._change(AccountOperation.FREEZE, account, signer, deadline_s)

    async def unfreeze(
        self,
        account: AccountId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Lets a frozen account pay and be paid again.

        Raises:
            AccountNotFound: The signer has no such account.
            AccountRefused: It is not frozen, or closed.
        """
        account = self._ids.account(account)
        return await self._change(AccountOperation.UNFREEZE, account, signer, deadline_s)

    async def close(
        self,
        account: AccountId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Closes an empty account for good.

        Raises:
            AccountNotFound: The signer has no such account.
            AccountRefused: It is already closed, or not empty.
        """
        account = self._ids.account(account)
        return await self._change(AccountOperation.CLOSE, account, signer, deadline_s)

    async def suspend(
        self,
        account: AccountId | str,
        reference: str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Freezes an account by order of the operators. Signed by OPERATE keys of a quorum.

        Args:
            account: Any account; its owner cannot undo the order.
            reference: Names the order, such as a court's: 1 to 56 printable ASCII characters.
            signer: An operator.
            deadline_s: When to give up.

        Raises:
            AccountNotFound: There is no such account.
            AccountRefused: It is already suspended or closed, or belongs to a unit or grant.
        """
        record = build(Suspend, SuspendOperation.SUSPEND, self._ids.account(account), reference)
        return await self._connection.send(record, signer, deadline_s)

    async def resume(
        self,
        account: AccountId | str,
        reference: str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Ends a suspension by another order; arguments and errors as `suspend`."""
        record = build(Suspend, SuspendOperation.RESUME, self._ids.account(account), reference)
        return await self._connection.send(record, signer, deadline_s)

    async def _change(
        self,
        operation: AccountOperation,
        account: AccountId,
        signer: Signer | None,
        deadline_s: float | None,
    ) -> Receipt:
        record = build(Account, operation, account=account)
        return await self._connection.send(record, signer, deadline_s)

    async def get(
        self,
        account: AccountId | str,
        *,
        stale: bool = False,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> AccountRow | None:
        """Reads one account; its `available` is what it can spend. Otherwise like `get_many`."""
        account = self._ids.account(account)
        (row,) = await self.get_many([account], stale=stale, signer=signer, deadline_s=deadline_s)
        return row

    async def get_many(
        self,
        accounts: Sequence[AccountId | str],
        *,
        stale: bool = False,
        at_least_sequence: int = 0,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[AccountRow | None]:
        """Reads the signer's accounts, or any accounts with an AUDIT key.

        Args:
            accounts: Any number of ids.
            stale: Accept the answer of one node, which may be out of date.
            at_least_sequence: With `stale`: wait until this sequence number is in the state.
            signer: Whose key signs the request; None for the client's read key or signer.
            deadline_s: When to give up, seconds from now.

        Returns:
            Their rows in this order; None for an account that this key cannot read.

        Raises:
            AccessDenied: The key is not registered, not active, or reads no accounts at all.
            ConnectionFailed, ProtocolError: No node answered the question.
        """
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        ids = self._ids.accounts(accounts)
        asking = self._connection.asking(signer, deadline_s)
        return await self._connection.reader.accounts(ids, options, *asking)

    async def balance(
        self,
        account: AccountId | str,
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> int:
        """Returns what an account can spend now, without what is on hold, in smallest steps.

        Raises:
            LookupError: This key can read no such account.
            ConnectionFailed, AccessDenied, ProtocolError: No node answered the question.
        """
        account = self._ids.account(account)
        row = await self.get(account, signer=signer, deadline_s=deadline_s)
        if row is None:
            raise LookupError(
                f"there is no account {account.hex()} that this key may see; "
                "name its owner with signer=..."
            )
        return row.available
