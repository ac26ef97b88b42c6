"""Checks that a refund or a repricing corrects what its caller means.

The ledger knows only the cited record. It cannot tell that the number now belongs to another
customer's payment, that the record is only a part of its call, or that the call began at other
prices.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.prices.errors import Unpriced
from tallystick.reading.change_pages import ChangeQuery
from tallystick.reading.history import HistoryFilter, HistoryRecord
from tallystick.reading.price_comparison import ListedCard
from tallystick.reading.whole_calls import payer_of
from tallystick.resources._call_search import CallSearch, FoundCall
from tallystick.resources.cards import Cards
from tallystick.resources.rows import Rows
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.ids import AccountId, NameId
from tallystick_ledger.limits import CORRECTION_WINDOW_NS
from tallystick_ledger.pricing import ALWAYS
from tallystick_ledger.records import Capture, Meter, Reprice, ServedUsage
from tallystick_ledger.results import Cause
from tallystick_ledger.state_rows import AccountRow

_WHOLE_CALL: Final = (
    "Run `tallystick reprice {} --call` with the usage of the whole call, or refund the difference."
)


@dataclass(frozen=True, slots=True)
class CitedPayment:
    """The record that `signer` is about to correct. `payer` is whose payment it should be."""

    connection: Connection
    sequence: int
    payer: AccountId | None
    signer: Signer
    time: TimeLeft

    async def check_refund(self) -> None:
        """Raises `InvalidArgument` unless the record is known to be the payment that is meant."""
        entry = None if self.payer is None else await self._find(await self._own_accounts())
        await self.check_payer(payer_of(entry) if entry else None)

    async def check_payer(self, actual: AccountId | None) -> None:
        """Compares `payer` with the account that has paid, which is None if no payment was found.

        Raises:
            InvalidArgument: They differ. Or `payer` is None, and a restore may have given the
                number to another payment than the caller has stored it for.
        """
        if self.payer is None:
            await self._require_unambiguous()
        elif actual != self.payer:
            name = self.connection.ids.known.account_name
            paid = "no payment to this key" if actual is None else f"a payment by {name(actual)}"
            raise InvalidArgument(
                f"Record {self.sequence} is {paid}, but the payer should be {name(self.payer)}.",
                advice="Check the number. If a restore has lost the payment, its money is already "
                "back with the payer.",
            )

    async def check_reprice(self, record: Reprice) -> None:
        """Raises `InvalidArgument` unless the REPRICE gives the whole call its right cost.

        The ledger rejects a record that is no charge of the signer, with its own errors.
        """
        accounts = await self._own_accounts()
        entry = await self._find(accounts)
        await self.check_payer(payer_of(entry) if entry else None)
        if entry is None or not isinstance(entry.record, Capture | Meter):
            return
        charges = (x for x in entry.effects if x.cause in {Cause.CAPTURE, Cause.METER})
        payee = next((each.credit_account for each in charges), None)
        if payee is None or payee not in accounts:
            return
        limit = limits.MAX_CALL_SEARCH_RECORDS
        found = await CallSearch(self.connection, self.signer, payee, entry, limit).run()
        call = found.call
        if len(call.payments) > 1 or call.charged > call.paid:
            has = f"{len(call.payments)} payments" if call.payments[1:] else "a claim"
            raise InvalidArgument(
                f"Record {self.sequence} is only a part of its call, which has {has}.",
                advice=_WHOLE_CALL.format(self.sequence),
            )
        await self._require_same_prices(record, found, entry.timestamp_ns)

    async def _require_unambiguous(self) -> None:
        """Refuses a number that a restore has freed, while its lost payment could be corrected."""
        connection = self.connection
        restores = await connection.changes.restores(connection.read_timeout_s(self.time.left_s))
        since_ns = connection.time_in(0) - CORRECTION_WINDOW_NS
        kept = [each.last_sequence for each in restores.decisions if each.time_ns >= since_ns]
        if kept and self.sequence > min(kept):
            raise InvalidArgument(
                f"The ledger was restored to record {min(kept)}, so {self.sequence} may now be the "
                "number of another payment.",
                advice="Name the account that should have paid, with payer= or --payer.",
            )

    async def _require_same_prices(self, record: Reprice, found: FoundCall, at_ns: int) -> None:
        """Refuses if the prices of the call differ from those at `at_ns`, which the ledger uses."""
        card = await Cards(self.connection).read(
            record.card, model=record.model, signer=self.signer, deadline_s=self.time.left_s
        )
        if card is None or all(line.window == ALWAYS for line in card.lines):
            return
        right = card.price(record.model, record.usage, found.priced_at_ns)
        if right != _price_or_none(card, record.model, record.usage, at_ns):
            due = max(0, found.call.cost - right)
            written = self.connection.ids.write_known(due, card.row.unit, ())
            raise InvalidArgument(
                f"The ledger would reprice record {self.sequence} at the prices of another hour "
                f"than the call's. The right refund is {written or f'{due} minor units'}.",
                advice=_WHOLE_CALL.format(self.sequence),
            )

    async def _find(self, accounts: Sequence[AccountId]) -> HistoryRecord | None:
        """Returns the record from the history of one of these sorted accounts, or None."""
        connection = self.connection
        key, timeout_s = connection.read_context(self.signer, self.time.left_s)
        end = await connection.changes.end(key, timeout_s)
        if not 0 < self.sequence < end.next_sequence:
            return None
        for start in range(0, len(accounts), limits.MAX_STREAM_ACCOUNTS):
            some = tuple(accounts[start : start + limits.MAX_STREAM_ACCOUNTS])
            query = ChangeQuery(some, HistoryFilter(), with_conts=True, key=key, page_size=1)
            page = await connection.changes.page(query, end.moved_to(self.sequence), timeout_s)
            for _, entry in page.entries:
                if entry.sequence == self.sequence:
                    return entry
        return None

    async def _own_accounts(self) -> list[AccountId]:
        rows = Rows(self.connection)(AccountRow, signer=self.signer, deadline_s=self.time.left_s)
        return sorted([row.account async for row in rows if row.owner == self.signer.principal])


def _price_or_none(card: ListedCard, model: NameId, usage: ServedUsage, at_ns: int) -> int | None:
    with suppress(Unpriced):
        return card.price(model, usage, at_ns)
    return None
