"""Describes what a correction did: who got what, and what the whole call costs now."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from tallystick.errors import InvalidArgument, TallystickError
from tallystick.reading.posting import CHARGES, GIVES_BACK
from tallystick.resources._call_search import FoundCall
from tallystick.results import Receipt
from tallystick_cli.commands.corrections.cited_call import MAX_RECORDS_TO_DESCRIBE, find_call
from tallystick_cli.support.cited_records import find_record
from tallystick_cli.support.options import receipt_data
from tallystick_cli.support.output import Report, json_amounts
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, GrantId, HoldId, SequenceNumber, grant_account
from tallystick_ledger.records import Capture, Overrun, Reserve
from tallystick_ledger.results import Effect
from tallystick_ledger.state_rows import DisputeRow, HoldStatus

_MAX_NAMED_RECORDS: Final = 20  # `--json` has all


@dataclass(slots=True)
class CorrectionReport:
    """Collects a command's output. The correction is already made, so no failed read raises.

    `account` is the signer's account in the record `cited`. `rest_of_call` describes what the call
    has besides that record, and is empty if it has nothing else.
    """

    opened: Session
    cited: int
    account: AccountId | None
    rest_of_call: str = ""
    _facts: list[tuple[str, str]] = field(default_factory=list)
    _data: dict[str, Any] = field(default_factory=lambda: {"notices": []})

    def money(self, steps: int) -> str:
        if self.account is None:
            return self.opened.format_amount(steps, None)
        return self.opened.format_for(steps, self.account)

    def warn(self, text: str) -> None:
        self._facts.append(("warning", text))
        self._data["notices"].append(text)

    def add_recipients(self, effects: Iterable[Effect]) -> int:
        """Adds what each account got back from a correction's effects. Returns the sum.

        An effect's grant ID is all zeros for the payer's own share. A grant's share goes back to
        the grant's account, or to its sponsor if the grant has ended.
        """
        totals = Counter[tuple[AccountId, GrantId | None]]()
        for each in effects:
            if each.cause.name in GIVES_BACK:
                totals[each.credit_account, each.grant if any(each.grant) else None] += each.amount
        recipients = []
        for (account, grant), amount in totals.items():
            name = self.opened.book.account_name(account)
            if grant and account == grant_account(grant):
                name = f"grant {grant.hex()}"
            elif grant:
                name += f", the sponsor of the ended grant {grant.hex()}"
            self._facts.append(("refund", f"{self.money(amount)} to {name}"))
            recipients.append(
                {"account": account.hex(), "grant": grant and grant.hex(), "amount": str(amount)}
            )
        self._data["recipients"] = recipients
        return totals.total()

    def add_disputed_shares(self, disputed: int) -> None:
        """Adds how an accepted dispute would be split between the payer and grants.

        The payer's history has only its own part of the charge. The dispute's row has the whole
        charge, so grants paid the difference. If either cannot be read, `if_accepted` is None.
        """
        opened, account, cited = self.opened, self.account, SequenceNumber(self.cited)
        (row,) = try_read(lambda: opened.client.rows.get(DisputeRow, [cited]), [None])
        entry = try_read(lambda: find_record(opened, account, cited), None) if account else None
        self._data["if_accepted"] = None
        if row is None or entry is None:
            return
        # The grant ID is all zeros in the payer's own share. A payment without such an effect, such
        # as a transfer, counts as paid by the payer alone.
        own = [x.amount for x in entry.effects if x.cause.name in CHARGES and not any(x.grant)]
        granted = row.amount - sum(own) if own else 0
        to_grants = disputed * granted // row.amount
        text = (
            f"{self.money(disputed - to_grants)} to {opened.book.account_name(row.payer_account)}"
        )
        if granted:
            text += (
                f" and {self.money(to_grants)} to grants, which paid {self.money(granted)} of the "
                f"record's {self.money(row.amount)}"
            )
        self._facts.append(("if accepted", text))
        self._data["if_accepted"] = {"payer": str(disputed - to_grants), "grants": str(to_grants)}

    def add_cited_call(self) -> None:
        """Adds the rest of the call, for a command that corrects only the cited record.

        It sets `rest_of_call`, and also `account` if the search finds the call.
        """
        try:
            found = find_call(self.opened, self.cited, self.account, MAX_RECORDS_TO_DESCRIBE)
        except InvalidArgument:  # the record belongs to no call, as with a transfer
            return
        except TallystickError as error:
            self.rest_of_call = f"The record may be only a part of its call. {error.details}"
        else:
            self.account = found.account
            self.add_call(found)
            self.rest_of_call = self._describe_rest(found)
        if self.rest_of_call:
            self._facts.append(("call", self.rest_of_call))

    def add_call(self, found: FoundCall) -> None:
        """Adds a call's other payments, its totals and what can still change them.

        A payer gets only the other payments, because only the payee's history has the whole call.
        """
        call, client = found.call, self.opened.client
        self._data["other_payments"] = self._other_payments(found)
        if found.account != found.payee:
            return
        numbers = [each.sequence for each in call.payments]
        rows = try_read(lambda: client.rows.get(DisputeRow, numbers), [])
        disputes = [row for row in rows if row and row.is_open_at(client.now_ns())]
        for row in disputes:
            asked = f"{self.money(row.disputed)} of record {row.cited} is still disputed"
            advice = f"To refund no more: tallystick dispute reject {row.cited}"
            self._facts.append(("dispute", f"{asked}. {advice}"))
        if try_read(lambda: self._can_be_captured(found), otherwise=False):
            self.warn("the hold can still be captured, which would raise the call's cost")
        self._data["call"] = {
            "hold": found.start.made.hex() or None,
            **json_amounts(call, "charged paid refunded waived owed cost"),
            "payments": [
                {"sequence": each.sequence, **json_amounts(each, "amount refunded")}
                for each in call.payments
            ],
            "open_disputes": [row.cited for row in disputes],
        }

    def finish(self, receipt: Receipt | None, summary: str, **amounts: int | None) -> Report:
        """Returns the report. `receipt` is None if nothing had to be sent.

        `amounts` become JSON fields. Each is in minor units, or None if it is unknown.
        """
        data = {"cited": self.cited, "call": None, "other_payments": None, **self._data}
        data |= {name: None if each is None else str(each) for name, each in amounts.items()}
        if receipt is None:
            return Report(data | {"receipt": None}, f"{summary}.", self._facts)
        return Report(
            data | {"receipt": receipt_data(receipt)},
            f"{summary}; sequence number {receipt.sequence}.",
            [("envelope", receipt.envelope_id.hex()), *self._facts],
        )

    def _can_be_captured(self, found: FoundCall) -> bool:
        """Whether the hold is open, or has expired and still awaits a late final capture."""
        start, last, client = found.start.record, found.call.charge.record, self.opened.client
        if not isinstance(start, Reserve) or (isinstance(last, Capture) and last.final):
            return False
        (row,) = client.holds.get([HoldId(found.id)])
        if row is None or row.status in {HoldStatus.CAPTURED, HoldStatus.RELEASED}:
            return False
        # The ledger prunes an expired hold when its grace period ends, and this hold still exists.
        allows_late = start.terms is not None and start.terms.overrun in {Overrun.CAP, Overrun.DEBT}
        return allows_late or row.expires_at_ns > client.now_ns()

    def _other_payments(self, found: FoundCall) -> list[int]:
        numbers = {*found.captures, *(each.sequence for each in found.call.payments)}
        return sorted(each for each in numbers if each != self.cited)

    def _describe_rest(self, found: FoundCall) -> str:
        """Describes the call's other payments and its open claim, or returns "" if it has none.

        Only the payee is shown the cost and the claim, because only its history has the whole call.
        """
        call, others, sentences = found.call, self._other_payments(found), []
        if others:
            named = ", ".join(map(str, others[:_MAX_NAMED_RECORDS]))
            more = len(others[_MAX_NAMED_RECORDS:])
            named += f" and {more:,} more" if more else ""
            sentences.append(f"Other records that paid for this call: {named}.")
        if found.account == found.payee and (others or call.owed):
            claim = f", including an open claim of {self.money(call.owed)}" if call.owed else ""
            sentences.append(f"The whole call now costs {self.money(call.cost)}{claim}.")
        return " ".join(sentences)
