"""Finds all records of the call that one record belongs to.

No index leads from a hold to its records. So the search reads an account's history back to the
RESERVE, forward to the hold's end, and then the corrections and claim payments until now.
"""

from collections.abc import AsyncIterator
from dataclasses import dataclass

from tallystick.base.connection import Connection
from tallystick.errors import LookupFailed
from tallystick.keys.keyfile import Signer
from tallystick.limits import MAX_PAGE_RECORDS
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick.reading.whole_calls import CORRECTIONS, WholeCall, call_id, whole_calls
from tallystick.resources.history import History
from tallystick_ledger.ids import AccountId, SequenceNumber
from tallystick_ledger.records import Capture, Kind, Meter, Release, Reserve
from tallystick_ledger.results import Cause


@dataclass(frozen=True, slots=True)
class FoundCall:
    """A call as the history of `account` shows it.

    Attributes:
        call: The call. It is whole only if `account` is the payee's.
        account: The signer's account.
        payer: The account of the hold or the metered payment.
        payee: The account that was paid.
        start: The RESERVE or METER, whose time selects the prices.
        captures: The sequence numbers of the captures, also of those that only grants paid.
    """

    call: WholeCall
    account: AccountId
    payer: AccountId
    payee: AccountId
    start: HistoryRecord
    captures: list[SequenceNumber]

    @property
    def id(self) -> bytes:
        return call_id(self.start)

    @property
    def priced_at_ns(self) -> int:
        record, at_ns = self.start.record, self.start.timestamp_ns
        return record.priced_at_ns(at_ns) if isinstance(record, Meter) else at_ns


@dataclass(frozen=True, slots=True)
class CallSearch:
    """A search of `account`'s history for the call of `cited`, which must have a `call_id`.

    Each step reads at most `limit` records.
    """

    connection: Connection
    signer: Signer | None
    account: AccountId
    cited: HistoryRecord
    limit: int

    async def run(self) -> FoundCall:
        """Reads the start, the charges, the corrections and the claim payments of the call.

        Raises:
            LookupFailed: A step has too many records, or the RESERVE was not found.
            TallystickError: The history cannot be read.
        """
        start, record = await self._start()
        payee = record.payee_account
        other = record.payer_account if payee == self.account else payee
        charges = (
            [start]
            if isinstance(record, Meter)
            else [x async for x in self._captures(start, other)]
        )
        # Filtering by counterparty selects only the records that are also in its history. A refund
        # to a grant, and a claim that another account paid, are not in the payer's history. So the
        # filter is dropped if any effect has a grant ID or a claim ID that is not all zeros.
        has_others = any(any(x.grant + x.claim) for each in charges for x in each.effects)
        kinds, party = (*CORRECTIONS, Kind.PAY_CLAIM), None if has_others else other
        later = [each async for each in self._read(kinds, party, since_ns=start.timestamp_ns)]
        entries = sorted([*charges, *later], key=lambda each: each.sequence)
        # `whole_calls` leaves out a call for which nothing was charged, so an empty call stands in.
        call = whole_calls(entries, payee).get(call_id(start)) or WholeCall(self.cited)
        # A repeated capture, or one that only adds to the claim, has no CAPTURE effect.
        paying = [x.sequence for x in charges if any(y.cause is Cause.CAPTURE for y in x.effects)]
        return FoundCall(call, self.account, record.payer_account, payee, start, paying)

    async def _start(self) -> tuple[HistoryRecord, Reserve | Meter]:
        """Returns the RESERVE or METER with which the cited record's call began."""
        if isinstance(record := self.cited.record, Reserve | Meter):
            return self.cited, record
        hold = call_id(self.cited)
        # Only effects between the hold's payer and payee name the counterparty. An effect whose
        # grant ID is not all zeros has the grant's account, and another account may pay a claim.
        parties = (
            each.debit_account if each.credit_account == self.account else each.credit_account
            for each in self.cited.effects
            if each.origin == hold and not any(each.grant) and each.cause is not Cause.PAY_CLAIM
        )
        # The counterparty only narrows the search, which works without one too.
        other = next(parties, None)
        async for entry in self._read((Kind.RESERVE,), other, until_ns=self.cited.timestamp_ns):
            if entry.made == hold and isinstance(record := entry.record, Reserve):
                return entry, record
        raise self._incomplete("its hold is not in this account's history")

    async def _captures(
        self, start: HistoryRecord, other: AccountId
    ) -> AsyncIterator[HistoryRecord]:
        """Yields the captures of the hold that `start` created, oldest first.

        The search ends at a RELEASE, or at a final capture before the hold's expiry. Before rules
        version 5, more could follow a late capture until the ledger pruned the hold, which is
        `hold_retention_ns` after its expiry. Without a genesis, that time is unknown, and the
        search goes on to the end of the history.
        """
        genesis, expired_ns = self.connection.genesis, 0
        # All kinds are read, because an expiry is an effect that can come with any record.
        async for entry in self._read((), other, since_ns=start.timestamp_ns):
            if any(x.cause is Cause.EXPIRY and x.origin == start.made for x in entry.effects):
                expired_ns = entry.timestamp_ns
            if genesis and 0 < expired_ns < entry.timestamp_ns - genesis.hold_retention_ns:
                return
            if entry.kind in {Kind.CAPTURE, Kind.RELEASE} and call_id(entry) == start.made:
                record = entry.record
                if isinstance(record, Release):
                    return
                yield entry
                if isinstance(record, Capture) and record.final and not expired_ns:
                    return

    async def _read(
        self, kinds: tuple[Kind, ...], other: AccountId | None, since_ns: int = 0, until_ns: int = 0
    ) -> AsyncIterator[HistoryRecord]:
        """Yields executed records forward from `since_ns`, or else back from `until_ns`.

        Empty `kinds` select all kinds, and None for `other` selects all counterparties.
        """
        entries = History(self.connection)(
            self.account,
            wanted=HistoryFilter(kinds, Outcome.EXECUTED, None, other, since_ns, until_ns),
            oldest_first=bool(since_ns),
            page_size=MAX_PAGE_RECORDS,
            with_conts=True,
            signer=self.signer,
        )
        count = 0
        async for entry in entries:
            if count == self.limit:
                raise self._incomplete(f"the search stopped after {count:,} records")
            count += 1
            yield entry

    def _incomplete(self, reason: str) -> LookupFailed:
        return LookupFailed(
            f"Cannot find the whole call of record {self.cited.sequence}: {reason}.",
            advice="Find its payments with `tallystick history`, and refund each of them without "
            "--call.",
        )
