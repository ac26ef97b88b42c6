"""Units: `client.units`.

usd = (await client.units.create("USD", exponent=2, issuer=bank)).id
await client.units.issue(usd, account, 10_000)
"""

from collections.abc import Sequence
from typing import Final

from tallystick import limits
from tallystick.building.draft import build, require_amount
from tallystick.building.references import Reference, resolve_reference
from tallystick.errors import (
    AccessDenied,
    ConfigurationError,
    ConnectionFailed,
    InvalidArgument,
    ProtocolError,
)
from tallystick.keys.keyfile import Signer
from tallystick.reading.history import HistoryFilter, decode_records
from tallystick.reading.unit_totals import UnitTotals, decode_totals
from tallystick.resources.base import Resource
from tallystick.resources.confirmed_reads import Confirmed, resolve_unit
from tallystick.resources.rows import Rows, decode_rows
from tallystick.results import Created, Receipt
from tallystick.texts.address_book import AddressBook, UnitEntry
from tallystick.texts.id_resolution import Party
from tallystick.transport.nodes import GET_ORDERS, GET_ROWS, LIST_RECORDS
from tallystick_ledger.ids import AccountId, UnitId, issuance_account
from tallystick_ledger.limits import NONCE_BYTES
from tallystick_ledger.records import (
    Burn,
    Ceiling,
    CreditLimit,
    Issue,
    Issuer,
    Kind,
    Succession,
    SuccessionOperation,
    Unit,
    decode,
)
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import AccountRow, Table, UnitControlRow, UnitRow
from tallystick_proto.v1 import ledger_pb2

# Operators who make the same call must sign the same bytes. These records hold no secret.
_SHARED_NONCE: Final = b"\1" * NONCE_BYTES


class Units(Resource):
    """Creates units, issues and burns funds, sets credit limits, and bounds or replaces issuers."""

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
        """Registers a unit, such as a currency or a token, as an operator.

        Args:
            symbol: 1 to 16 characters from `A-Z 0-9 . - _`.
            exponent: The number of decimal places, from 0 to 18. With 9, the minor unit is one
                billionth.
            issuer: The principal that may issue the unit, or that runs a deferred unit's netting.
            settlement_unit: Makes this a deferred unit, whose debts are netted and then paid in
                this unit. Both must have the same decimals. See `client.netting`.
            signer: An operator's signer.
            deadline_s: Timeout in seconds.

        Returns:
            The unit's ID, which is also the ID of its issuance account.

        Raises:
            PrincipalNotFound: The issuer does not exist.
            UnitNotFound: The settlement unit does not exist.
            NettingRefused: The settlement unit is itself deferred.
            AccountRefused: The settlement unit has a different number of decimals.
            AlreadyExists: The symbol is already in use.
            CapExceeded: The issuer has too many accounts.
        """
        issuer = self._ids.principal(issuer)
        if settlement_unit is not None:
            settlement_unit = await resolve_unit(
                self._connection, settlement_unit, signer, deadline_s
            )
        created = await self._connection.create(
            UnitId, build(Unit, symbol, exponent, issuer, settlement_unit), signer, deadline_s
        )
        self._ids.created_units[symbol] = UnitEntry(created.id, exponent)
        return created

    async def issue(
        self,
        unit: UnitId | str,
        credit_account: AccountId | str,
        amount: int,
        *,
        reference: Reference = 0,
        idempotency_key: Reference | None = None,
        replay: bool = False,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Issues new funds to an account, as the unit's issuer.

        Args:
            unit: The unit to issue.
            credit_account: The account to credit.
            amount: The amount, in minor units.
            reference: Your own ID for the record: a string, or an integer below 2**128.
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            replay: Whether the same request returns the first receipt instead of raising.
            signer: The issuer's signer.
            deadline_s: Timeout in seconds.

        Raises:
            UnitNotFound: The unit does not exist, or the signer is not its issuer.
            AccountNotFound: The account does not exist.
            AccountRefused: The account is frozen, closed, or in a different unit.
            CapExceeded: Money and credit would exceed the unit's ceiling.
            ReferenceUsed: The idempotency key was already used. See its `same_request`.
        """
        resolved = resolve_reference(reference, idempotency_key, replay)
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        credit_account = self._ids.account(credit_account)
        record = build(
            Issue, unit, credit_account, require_amount(amount), resolved.number, resolved.is_key
        )
        return await self._pay(record, resolved, signer, deadline_s)

    async def burn(
        self,
        unit: UnitId | str,
        debit_account: AccountId | str,
        amount: int,
        *,
        reference: Reference = 0,
        idempotency_key: Reference | None = None,
        replay: bool = False,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Destroys funds in one of the issuer's own accounts.

        Args:
            unit: The unit to burn.
            debit_account: The signer's account to debit.
            amount: The amount, in minor units.
            reference: Your own ID for the record: a string, or an integer below 2**128.
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            replay: Whether the same request returns the first receipt instead of raising.
            signer: The issuer's signer.
            deadline_s: Timeout in seconds.

        Raises:
            UnitNotFound: The unit does not exist, or the signer is not its issuer.
            AccountNotFound: The account does not exist or is not the signer's.
            AccountRefused: The account is frozen, closed, or in a different unit.
            InsufficientFunds: The balance is too low, even including held funds.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            ReferenceUsed: The idempotency key was already used. See its `same_request`.
        """
        resolved = resolve_reference(reference, idempotency_key, replay)
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        debit_account = self._ids.account(debit_account)
        record = build(
            Burn, unit, debit_account, require_amount(amount), resolved.number, resolved.is_key
        )
        return await self._pay(record, resolved, signer, deadline_s)

    async def set_credit_limit(
        self,
        unit: UnitId | str,
        account: AccountId | str,
        limit: int,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Sets how far an account may go below zero, as the unit's issuer.

        Args:
            unit: The account's unit.
            account: Any account in that unit.
            limit: The credit limit in minor units, or 0 for no credit.
            signer: The issuer's signer.
            deadline_s: Timeout in seconds.

        Raises:
            UnitNotFound: The unit does not exist, or the signer is not its issuer.
            AccountNotFound: The account does not exist.
            AccountRefused: The account is closed, in a different unit, or an issuance account.
            CapExceeded: Money and credit would exceed the unit's ceiling.
            CreditInUse: The account already uses more credit than `limit`.
        """
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        record = build(CreditLimit, unit, self._ids.account(account), require_amount(limit))
        return await self._connection.send(record, signer, deadline_s)

    async def set_ceiling(
        self,
        unit: UnitId | str,
        ceiling: int,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Bounds a unit's money and credit. Each operator of a quorum makes the same call.

        The ledger then refuses only increases, so 0 stops creation and takes nobody's money.

        Args:
            unit: A unit that is not deferred.
            ceiling: The bound on `UnitTotals.money_and_credit`, in minor units.
            signer: An operator's signer.
            deadline_s: Timeout in seconds for each request.

        Returns:
            The receipt, whose `missing_signatures` is the number of signatures still needed.

        Raises:
            NettingRefused: The unit is deferred.
            RecordRefused: CEILING_STATE: the unit has this ceiling, or it has just changed.
        """
        (control,) = await self.controls([unit], signer=signer, deadline_s=deadline_s)
        record = build(Ceiling, control.unit, require_amount(ceiling), control.revision + 1)
        return await self._propose(record, signer, deadline_s)

    async def allow_replacement(
        self, unit: UnitId | str, *, signer: Signer | None = None, deadline_s: float | None = None
    ) -> Receipt:
        """Lets the operators replace the unit's issuer, as that issuer. This cannot be undone.

        The quorum, even one of 1, can then issue the unit through a successor of its choice.

        Raises:
            UnitNotFound: The unit does not exist, or the signer is not its issuer.
        """
        return await self._agree(SuccessionOperation.ALLOW, unit, signer, deadline_s)

    async def consent(
        self, unit: UnitId | str, *, signer: Signer | None = None, deadline_s: float | None = None
    ) -> Receipt:
        """Agrees to become a unit's issuer. The consent lasts until it is used or retracted.

        Raises:
            RecordRefused: NOT_REPLACEABLE, or ISSUER_STATE if the signer is the issuer.
            CapExceeded: The signer has 16 unused consents.
        """
        return await self._agree(SuccessionOperation.CONSENT, unit, signer, deadline_s)

    async def retract_consent(
        self, unit: UnitId | str, *, signer: Signer | None = None, deadline_s: float | None = None
    ) -> Receipt:
        """Takes back an unused consent to become a unit's issuer.

        Raises:
            RecordRefused: CONSENT_NOT_FOUND.
        """
        return await self._agree(SuccessionOperation.RETRACT, unit, signer, deadline_s)

    async def replace_issuer(
        self,
        unit: UnitId | str,
        successor: Party,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Makes a successor the unit's issuer. Each operator of a quorum makes the same call.

        Balances, credit limits and the ceiling stay. The former issuer's idempotency keys do not
        protect the successor from repeating a deposit.

        Returns:
            The receipt, whose `missing_signatures` is the number of signatures still needed.

        Raises:
            InvalidArgument: The unit does not exist.
            RecordRefused: NOT_REPLACEABLE, CONSENT_NOT_FOUND, or ISSUER_STATE if the successor is
                the issuer.
        """
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        row = await self.get(unit, signer=signer, deadline_s=deadline_s)
        if row is None:
            raise InvalidArgument(f"Unit {unit.hex()} not found.", advice="Check the ID.")
        record = build(Issuer, unit, row.issuer, self._ids.principal(successor))
        return await self._propose(record, signer, deadline_s)

    async def _agree(
        self,
        operation: SuccessionOperation,
        unit: UnitId | str,
        signer: Signer | None,
        deadline_s: float | None,
    ) -> Receipt:
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        return await self._connection.send(build(Succession, operation, unit), signer, deadline_s)

    async def _propose(
        self, record: Ceiling | Issuer, signer: Signer | None, deadline_s: float | None
    ) -> Receipt:
        _, receipt = await self._connection.make(
            lambda draft: draft.add_encoded(record.encode(_SHARED_NONCE)), signer, deadline_s
        )
        return receipt

    async def controls(
        self,
        units: Sequence[UnitId | str],
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[UnitControlRow]:
        """Returns each unit's ceiling, if it has one, and whether its issuer is replaceable.

        Any active key can read them. Two nodes must agree, unless the client knows only one.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        ids = await self._resolve_all(units, signer, deadline_s)
        confirmed = Confirmed(self._connection)
        rows = await confirmed.rows(UnitControlRow, ids, signer=signer, deadline_s=deadline_s)
        return [row or UnitControlRow(unit) for unit, row in zip(ids, rows, strict=True)]

    async def totals(
        self,
        units: Sequence[UnitId | str],
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[UnitTotals | None]:
        """Returns the totals of up to 1,000 units, with None for a unit that does not exist.

        Raises:
            AccessDenied: The key is not an OPERATE or AUDIT key.
            ConnectionFailed, ProtocolError: The read failed.
        """
        ids = await self._resolve_all(units, signer, deadline_s)
        request = ledger_pb2.GetOrdersRequest(supply_of=ids)
        response = await self._connection.call(GET_ORDERS, request, signer, deadline_s)
        if len(response.supplies) != len(ids):
            raise ProtocolError(
                f"A node returned {len(response.supplies)} totals for {len(ids)} units."
            )
        return [*map(decode_totals, response.supplies)]

    async def _resolve_all(
        self,
        units: Sequence[UnitId | str],
        signer: Signer | SigningKey | None,
        deadline_s: float | None,
    ) -> list[UnitId]:
        if isinstance(units, str | bytes):
            raise InvalidArgument(f"Invalid units: {units!r}.", advice="Pass a list of units.")
        return [await resolve_unit(self._connection, each, signer, deadline_s) for each in units]

    async def get(
        self,
        unit: UnitId | str,
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> UnitRow | None:
        """Returns a unit's symbol, decimals and issuer, or None if it does not exist.

        Any active key can read them. Two nodes must agree, unless the client knows only one.

        Raises:
            InvalidArgument: Neither the address book nor the ledger has this symbol.
        """
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        confirmed = Confirmed(self._connection)
        return (await confirmed.rows(UnitRow, [unit], signer=signer, deadline_s=deadline_s))[0]

    async def load(
        self,
        *units: UnitId,
        with_own: bool = False,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> dict[str, UnitEntry] | None:
        """Checks the address book's units against the ledger, and lets the client use others.

        A client with a profile does this by itself: `AsyncClient` in `async with`, and `Client`
        when it first reads or writes an amount. The file is not changed.

        Args:
            units: Further units to load.
            with_own: Whether to load the units of the signer's first 1,000 accounts.
            signer: Signs the requests.
            deadline_s: Timeout in seconds for each request.

        Returns:
            All known units by symbol, or None if the key cannot read the ledger.

        Raises:
            ConfigurationError: The address book contradicts the ledger.
            ConnectionFailed: The read failed.
        """
        book, connection = self._ids.book, self._connection
        wanted = {*units, *(each.id for each in book.units.values())}

        async def read_from_one_node() -> Sequence[UnitRow | None]:
            if with_own:
                wanted.update(await self._own_units(signer, deadline_s))
            return await Rows(connection).get(
                UnitRow, [*wanted], stale=True, signer=signer, deadline_s=deadline_s
            )

        try:
            try:
                rows = await read_from_one_node()
            except ConnectionFailed:
                if connection.pool.nearby_connect_s <= limits.QUICK_CONNECT_S:
                    raise
                # Connecting to distant nodes can use up a deadline that suits offline work.
                rows = await read_from_one_node()
            # Symbols and decimals never change, so one node is enough to confirm an entry.
            same = {x.unit for x in rows if x and _is_noted(book, x) and not _conflict(book, x)}
            rows = await Confirmed(connection).rows(
                UnitRow, [*(wanted - same)], signer=signer, deadline_s=deadline_s
            )
        except (AccessDenied, ConfigurationError):
            return None
        for row in filter(None, rows):
            if symbol := _conflict(book, row):
                entry = book.units[symbol]
                raise ConfigurationError(
                    f"{book.path} has {symbol} as {entry.id.hex()} with {entry.exponent} decimals, "
                    f"but the ledger has {row.symbol} as {row.unit.hex()} with {row.exponent} "
                    "decimals.",
                    advice=f"Run `tallystick unit add {symbol} {row.unit.hex()} --replace`."
                    if symbol == row.symbol
                    else f"Remove {symbol} from that file.",
                )
        self._ids.learn_units({x.symbol: UnitEntry(x.unit, x.exponent) for x in rows if x})
        return dict(self._ids.book.units)

    async def _own_units(self, signer: Signer | None, deadline_s: float | None) -> set[UnitId]:
        try:
            owner = self._connection.signers.principal_to_read(signer)
            request = ledger_pb2.GetRowsRequest(table=Table.ACCOUNT, of=Table.PRINCIPAL, id=owner)
            answer = await self._connection.call(GET_ROWS, request, signer, deadline_s)
        except (AccessDenied, ConfigurationError):  # this key cannot read accounts
            return set()
        return {row.unit for row in decode_rows(AccountRow, answer) if row}

    async def registered(
        self, unit: UnitId | str, *, signer: Signer | SigningKey | None = None
    ) -> Unit | None:
        """Returns the record that registered a unit, with its symbol and decimals.

        Two nodes must agree on it, unless the client knows only one.

        Args:
            unit: The unit's ID or symbol.
            signer: A key of the issuer, or an AUDIT key.

        Returns:
            The record, or None if the key cannot read it or no two nodes agree.
        """
        request = ledger_pb2.ListRecordsRequest(
            account=issuance_account(await resolve_unit(self._connection, unit, signer, None)),
            filter=HistoryFilter(kinds=(Kind.UNIT,)).message(),
            oldest_first=True,
            page_size=1,
        )

        def first(answer: ledger_pb2.ListRecordsResponse) -> bytes | None:
            return next((each.data for each in decode_records(answer, with_conts=False)), None)

        key = self._connection.signers.key_to_read(signer)
        data = await self._connection.confirmer.agreed_result(LIST_RECORDS, request, key, first)
        record = None if not data else decode(data)
        return record if isinstance(record, Unit) else None


def _is_noted(book: AddressBook, row: UnitRow) -> bool:
    return book.units.get(row.symbol) == UnitEntry(row.unit, row.exponent)


def _conflict(book: AddressBook, row: UnitRow) -> str:
    """Returns the symbol of an entry that contradicts a unit's row, or ""."""
    if row.symbol in book.units and not _is_noted(book, row):
        return row.symbol
    return next(
        (x for x, each in book.units.items() if each.id == row.unit and x != row.symbol), ""
    )
