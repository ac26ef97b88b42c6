"""`client.units`: creates units, and issues and burns their money.

usd = (await client.units.create("USD", exponent=2, issuer=bank)).id
await client.units.issue(usd, account, 10_000)
"""

from tallystick.building.draft import build, require_amount
from tallystick.building.references import reference_number, resolve_idempotency_key
from tallystick.keys.keyfile import Signer
from tallystick.reading.history import HistoryFilter, decode_records
from tallystick.resources.base import Resource
from tallystick.results import Created, Receipt
from tallystick.texts.named_ids import Party
from tallystick.transport.nodes import LIST_RECORDS
from tallystick_ledger.ids import AccountId, UnitId, issuance_account
from tallystick_ledger.records import Burn, CreditLimit, Issue, Kind, Unit, decode
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2


class Units(Resource):
    """Creates units for operators, and issues them for issuers."""

    async def create(
        self,
        symbol: str,
        exponent: int,
        issuer: Party,
        *,
        settlement_unit: UnitId | str | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Created[UnitId]:
        """Registers a unit. Signed by an operator.

        Args:
            symbol: 1 to 16 characters of `A-Z 0-9 . - _`.
            exponent: Decimal places, 0 to 18: with 9 the smallest step is a billionth.
            issuer: The principal that may issue it; for a deferred unit, the operator of its
                netting.
            settlement_unit: Makes this a deferred unit: its debts are netted and paid in the
                settlement unit, which must have the same decimals. See `netting`.
            signer: An operator.
            deadline_s: When to give up.

        Returns:
            The unit's id, which is also the id of its issuance account.

        Raises:
            PrincipalNotFound: There is no such issuer.
            UnitNotFound: There is no such settlement unit.
            NettingRefused: The settlement unit is itself deferred.
            AccountRefused: The settlement unit has other decimals.
            AlreadyExists: The symbol is taken.
            CapExceeded: The issuer has too many accounts.
        """
        issuer = self._ids.principal(issuer)
        if settlement_unit is not None:
            settlement_unit = self._ids.unit(settlement_unit)
        return await self._connection.create(
            UnitId, build(Unit, symbol, exponent, issuer, settlement_unit), signer, deadline_s
        )

    async def issue(
        self,
        unit: UnitId | str,
        credit_account: AccountId | str,
        amount: int,
        *,
        reference: int | str = 0,
        unique: bool = False,
        idempotency_key: int | str | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Issues new money of a unit. Signed by its issuer.

        Args:
            unit: The unit.
            credit_account: The account that gets the money.
            amount: In the unit's smallest step.
            reference: Your own id, a text or a number below 2**128.
            unique: Makes `reference` the idempotency key.
            idempotency_key: A reference that this principal cannot use again; for 100 days, unless
                `client.status()` says otherwise.
            signer: The issuer.
            deadline_s: When to give up.

        Raises:
            UnitNotFound: There is no such unit of this issuer.
            AccountNotFound: There is no such account.
            AccountRefused: It is frozen, closed or of another unit.
            ReferenceUsed: The idempotency key was used before.
        """
        reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
        unit = self._ids.unit(unit)
        credit_account = self._ids.account(credit_account)
        record = build(
            Issue, unit, credit_account, require_amount(amount), reference_number(reference), unique
        )
        return await self._connection.send(record, signer, deadline_s)

    async def burn(
        self,
        unit: UnitId | str,
        debit_account: AccountId | str,
        amount: int,
        *,
        reference: int | str = 0,
        unique: bool = False,
        idempotency_key: int | str | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Destroys money of a unit. Signed by its issuer.

        Args:
            unit: The unit.
            debit_account: An account of the signer's principal with that money.
            amount: In the unit's smallest step.
            reference: Your own id, a text or a number below 2**128.
            unique: Makes `reference` the idempotency key.
            idempotency_key: A reference that this principal cannot use again; for 100 days, unless
                `client.status()` says otherwise.
            signer: The issuer.
            deadline_s: When to give up.

        Raises:
            UnitNotFound: There is no such unit of this issuer.
            AccountNotFound: There is no such account of the signer.
            AccountRefused: It is frozen, closed or of another unit.
            InsufficientFunds: The balance is too low, even counting what is on hold.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            ReferenceUsed: The idempotency key was used before.
        """
        reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
        unit = self._ids.unit(unit)
        debit_account = self._ids.account(debit_account)
        record = build(
            Burn, unit, debit_account, require_amount(amount), reference_number(reference), unique
        )
        return await self._connection.send(record, signer, deadline_s)

    async def set_credit_limit(
        self,
        unit: UnitId | str,
        account: AccountId | str,
        limit: int,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Sets how far an account may go below zero. Signed by the unit's issuer.

        Args:
            unit: The account's unit.
            account: Any account of that unit.
            limit: In the unit's smallest step; 0 for none.
            signer: The issuer.
            deadline_s: When to give up.

        Raises:
            UnitNotFound: There is no such unit of this issuer.
            AccountNotFound: There is no such account.
            AccountRefused: It is closed, of another unit, or a unit's issuance account.
            CreditInUse: The account already uses more than that.
        """
        unit = self._ids.unit(unit)
        record = build(CreditLimit, unit, self._ids.account(account), require_amount(limit))
        return await self._connection.send(record, signer, deadline_s)

    async def registered(
        self, unit: UnitId | str, *, signer: Signer | SigningKey | None = None
    ) -> Unit | None:
        """Returns a unit's registration, with its symbol and decimals.

        Two nodes must give the same answer, unless the client knows only one.

        Args:
            unit: Its id.
            signer: Whose key signs the request: the issuer's or an auditor's.

        Returns:
            None if this key cannot read it, or no two nodes agree.
        """
        request = ledger_pb2.ListRecordsRequest(
            account=issuance_account(self._ids.unit(unit)),
            filter=HistoryFilter(kinds=(Kind.UNIT,)).message(),
            oldest_first=True,
            page_size=1,
        )

        def first(answer: ledger_pb2.ListRecordsResponse) -> bytes | None:
            return next((each.data for each in decode_records(answer, with_conts=False)), None)

        key = self._connection.signers.key_to_read(signer)
        data = await self._connection.witnesses.same(LIST_RECORDS, request, key, first)
        record = None if not data else decode(data)
        return record if isinstance(record, Unit) else None
