"""The terminal layout of an account statement."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import tzinfo
from typing import Final

from tallystick.reading.posting import Authority
from tallystick.statements.statement import Flow, Statement
from tallystick.texts.timestamps import LAST_NS, format_instant
from tallystick_cli.support.record_descriptions import EFFECTS, Names, payer_verb
from tallystick_ledger.ids import AccountId
from tallystick_ledger.records import CaptureSource, Kind
from tallystick_ledger.results import Cause

_TITLES: Final = {
    "cause": "what happened",
    "counterparty": "with whom",
    "authority": "who set the amount",
    "source": "who counted",
    "end_state": "how holds and channels ended",
    "card": "by rate card",
    "grant": "by grant",
    "model": "by model",
}
_AUTHORITIES: Final = {
    Authority.PAYER.value: "the payer",
    Authority.PAYEE.value: "the payee",
    Authority.RULE.value: "the ledger's rules",
}
_SOURCES: Final = {
    CaptureSource.PROVIDER_REPORTED.name: "provider reported",
    CaptureSource.GATEWAY_COUNTED.name: "estimated by a gateway",
    CaptureSource.ESTIMATED.name: "estimated",
}
_IDS: Final = frozenset({"card", "grant"})
_TO_THE_MINUTE: Final = "%Y-%m-%d %H:%M"


@dataclass(frozen=True, slots=True)
class StatementFormatter:
    """Formats one account's statement for display on a terminal.

    `texts` holds the display names of models and meters, by ID.
    """

    made: Statement
    names: Names
    texts: Mapping[bytes, str]
    zone: tzinfo

    @property
    def title(self) -> str:
        """The heading line, with the account, period and opening balance."""
        made = self.made
        since = self._format_time(made.from_ns) if made.from_ns else "the beginning"
        until = self._format_time(made.to_ns) if made.to_ns < LAST_NS else "now"
        opening = self._format_balance(made.opening.balance, made.opening.debits_pending)
        period = f"from {since} to {until}, {self.zone}"
        return f"{self.names.account(made.account)} {period}: opening balance {opening}"

    @property
    def end(self) -> str:
        """The footer line, with the closing balance."""
        closing = self.made.closing
        return f"closing balance {self._format_balance(closing.balance, closing.debits_pending)}"

    def rows(self, keys: Sequence[str], *, with_usage: bool) -> Iterator[tuple[str, ...]]:
        """Yields the statement's rows for each grouping named in `keys`, followed by the total.

        The columns are label, count, in, out and on hold. `with_usage` adds quantities by meter.
        """
        for by in keys:
            yield (_TITLES[by], "", "", "", "")
            for key, flow in self.made.flows[by].items():
                yield self._row(f"  {self._label(by, key, flow)}", flow)
        if with_usage and self.made.usage:
            yield ("quantities by meter", "", "", "", "")
        for (model, meter), used in self.made.usage.items() if with_usage else ():
            label = f"{self.texts[meter]} of {self.texts[model]}" if model else self.texts[meter]
            quantities = (str(each or "") for each in (used.credit, used.debit))
            yield (f"  {label}", str(used.count), *quantities, "")
        yield self._row("all movements", self.made.movements)

    def _row(self, label: str, flow: Flow) -> tuple[str, ...]:
        change = flow.change
        money = change.credits_posted, change.debits_posted, change.debits_pending
        return (
            label,
            str(flow.count),
            *(self._format_number(each) if each else "" for each in money),
        )

    def _label(self, by: str, key: str, flow: Flow) -> str:
        if not key:
            return "none"
        if by == "cause":
            is_payee = flow.change.debits_posted == flow.change.debits_pending == 0
            is_effect = key in Cause.__members__
            return (
                EFFECTS[Cause[key]][is_payee]
                if is_effect
                else payer_verb(Kind[key], is_payee=is_payee)
            )
        if by == "counterparty":
            return self.names.account(AccountId(bytes.fromhex(key)))
        if by in {"authority", "source"}:
            return (_AUTHORITIES | _SOURCES).get(key, key)
        if by == "model":
            return self.texts[bytes.fromhex(key)]
        return self.names.id(bytes.fromhex(key)) if by in _IDS else key.replace("_", " ").lower()

    def _format_balance(self, balance: int, held: int) -> str:
        money = self.names.money(balance, self.made.unit)
        return (
            f"{money}, of which on hold {self.names.money(held, self.made.unit)}" if held else money
        )

    def _format_number(self, steps: int) -> str:
        return self.names.money(steps, self.made.unit).partition(" ")[0]

    def _format_time(self, at_ns: int) -> str:
        return format_instant(at_ns, self.zone, _TO_THE_MINUTE)
