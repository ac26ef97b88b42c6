"""Accounts: `client.accounts`.

account = (await client.accounts.open("usd")).id
available = await client.accounts.balance(account)
"""

from collections.abc import Sequence

from tallystick.building.draft import build
from tallystick.errors import InvalidArgument, LookupFailed
from tallystick.keys.keyfile import Signer
from tallystick.resources.base import Resource
from tallystick.resources.confirmed_reads import resolve_unit
from tallystick.results import Created, Receipt
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.limits import MAX_RECORDS
from tallystick_ledger.records import Account, AccountOperation, Suspend, SuspendOperation
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import AccountRow
from tallystick_proto.v1 import ledger_pb2


class Accounts(Resource):
    """Opens, freezes, closes and reads accounts."""

    async def open(
        self, unit: UnitId | str, *, signer: Signer | None = None, deadline_s: float | None = None
    ) -> Created[AccountId]:
        """Opens an account in a unit for the signer's principal.

        Requires an OWNER key.

        Args:
            unit: The account's unit.
            signer: The account's owner.
            deadline_s: Timeout in seconds.

        Returns:
            The new account's ID, and the receipt.

        Raises:
            UnitNotFound: The unit does not exist.
            CapExceeded: The principal has too many accounts.
        """
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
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
        """Opens 1 to 8,190 accounts atomically. See `open` for details."""
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        if not 1 <= count <= MAX_RECORDS:
            raise InvalidArgument(f"Invalid account count: {count}. Expected 1 to 8,190.")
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
        """Freezes an account, so that it can neither send nor receive payments.

        Its open holds remain open.

        Raises:
            AccountNotFound: The account does not exist or is not the signer's.
            AccountRefused: The account is already frozen or closed.
        """
        account = self._ids.account(account)
        return await self._change_status(AccountOperation.FREEZE, account, signer, deadline_s)

    async def unfreeze(
        self,
        account: AccountId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Unfreezes an account, so that it can send and receive payments again.

        Raises:
            AccountNotFound: The account does not exist or is not the signer's.
            AccountRefused: The account is not frozen, or is closed.
        """
        account = self._ids.account(account)
        return await self._change_status(AccountOperation.UNFREEZE, account, signer, deadline_s)

    async def close(
        self,
        account: AccountId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Closes an empty account permanently.

        Raises:
            AccountNotFound: The account does not exist or is not the signer's.
            AccountRefused: The account is already closed, or is not empty.
        """
        account = self._ids.account(account)
        return await self._change_status(AccountOperation.CLOSE, account, signer, deadline_s)

    async def suspend(
        self,
        account: AccountId | str,
        reference: str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Freezes an account on the operators' authority. Its owner cannot undo this.

        Requires the OPERATE keys of a quorum of operators.

        Args:
            account: Any account on the ledger.
            reference: An identifier for the decision, such as a court order's. 1 to 56 printable
                ASCII characters.
            signer: An operator's signer.
            deadline_s: Timeout in seconds.

        Raises:
            AccountNotFound: The account does not exist.
            AccountRefused: The account is already suspended or closed, or belongs to a unit or
                grant.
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
        """Lifts an account's suspension. See `suspend` for arguments and errors."""
        record = build(Suspend, SuspendOperation.RESUME, self._ids.account(account), reference)
        return await self._connection.send(record, signer, deadline_s)

    async def _change_status(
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
        """Retrieves an account, or returns None if it is not visible to the key.

        The row's `available` is the spendable balance. See `get_many` for arguments and errors.
        """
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
        """Retrieves the signer's accounts, or any accounts with an AUDIT key.

        Args:
            accounts: Any number of account IDs or names.
            stale: Whether to accept one node's possibly outdated response.
            at_least_sequence: With `stale`, wait until the node has applied this sequence number.
            signer: Signs the request. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds.

        Returns:
            The rows in order, with None for any account that the key cannot read.

        Raises:
            AccessDenied: The key is not registered, not active, or not allowed to read accounts.
            ConnectionFailed, ProtocolError: The read failed.
        """
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        ids = self._ids.accounts(accounts)
        asking = self._connection.read_context(signer, deadline_s)
        return await self._connection.reader.accounts(ids, options, *asking)

    async def balance(
        self,
        account: AccountId | str,
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> int:
        """Returns what an account can spend, in minor units.

        That is its own money plus its credit limit, minus held funds. For its own money alone, use
        `accounts.get(account).balance`.

        Raises:
            LookupFailed: The account does not exist, or the key cannot read it.
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        account = self._ids.account(account)
        row = await self.get(account, signer=signer, deadline_s=deadline_s)
        if row is None:
            raise LookupFailed(
                f"Account {account.hex()} not found, or not visible to this key; pass its owner "
                "as signer=..."
            )
        return row.available
