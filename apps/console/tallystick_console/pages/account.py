"""A customer's overview: balance, holds, limits, grants, and its spending."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from starlette.responses import Response

from tallystick import AccessDenied, AccountRow, ClaimRow, HoldRow, LimitRow, MandateRow, Signer
from tallystick.statements import reports
from tallystick.statements.reports import Dimension
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.summaries import (
    BY_PAYER,
    build_chart,
    chart_period,
    summarize,
    visible_charges,
)
from tallystick_console.web.site import PageRequest, Pages, Viewer
from tallystick_console.web.text import decimal, translatable
from tallystick_gateway.billing.grants import Grant, read_grants, usable_grants
from tallystick_gateway.billing.payer import Payer, read_claims, read_limits
from tallystick_gateway.store import debits, failed_requests
from tallystick_gateway.store.logins import Login, Role

PAGES: Final = Pages[ConsoleContext]()
_RECENT_NS: Final = 86_400 * 10**9


@dataclass(slots=True)
class AccountFunds:
    """What a customer can spend. Under mandates, no key of the gateway can read `account`."""

    account: AccountRow | None = None
    holds: list[HoldRow] = field(default_factory=list)
    limits: dict[LimitRow, str] = field(default_factory=dict)
    grants: tuple[Grant, ...] = ()
    claims: list[ClaimRow] = field(default_factory=list)
    mandates: list[tuple[str, MandateRow]] = field(default_factory=list)
    model_name: Callable[[bytes], str] = bytes.hex

    def is_at_limit(self, now_ns: int) -> bool:
        return any(each.used_at(now_ns) >= each.amount for each in self.limits)


@PAGES.get("/account", Role.CUSTOMER, menu=translatable("Overview"))
def overview(console: ConsoleContext, visit: PageRequest) -> Response:
    viewer = visit.who
    console.follower.refresh()
    period = chart_period(visit)
    selection = visible_charges(console, viewer, period)
    agreement = console.follower.agreement(selection.accounts)
    by = Dimension.DAY, Dimension.MODEL, *BY_PAYER
    sums = console.follower.read(lambda x: reports.sums(x, selection, *by, zone=period.zone))
    summary = visit.attempt(lambda: summarize(console, sums))
    funds = visit.attempt(lambda: _read_funds(console, viewer, visit.payer))
    return visit.render(
        "account",
        period=period,
        funds=funds,
        refused_ns=_last_refusal_ns(console, viewer),
        now_ns=console.database.now_ns(),
        providers=console.providers(),
        summary=summary,
        chart=summary and build_chart(summary, period),
        agreement=agreement,
    )


def explain_closing(console: ConsoleContext, visit: PageRequest, login: Login) -> str:
    """Returns a closed customer's notice, for a key that was valid until then, or else ""."""
    customer = login.role is Role.CUSTOMER and console.lookup.closed_customer(login.subject)
    if not customer:
        return ""
    _, returned = visit.gettext, debits.returned_at_closing(console.database, customer.account)
    notice = _("The seller has closed your account, and can give you your last statement.")
    if returned:
        amount = f"{decimal(returned, console.exponent)} {console.settings.unit}"
        refund = _(
            "Your unused credit of %(amount)s was returned for payout to you.", amount=amount
        )
        return f"{notice} {refund}"
    return notice


def _last_refusal_ns(console: ConsoleContext, viewer: Viewer) -> int:
    """Returns when a limit has refused the viewer's last failed request, if that is recent."""
    tags = [tag.hex() for tag in console.own_keys(viewer)]
    own = {"account": [viewer.key.account] if viewer.key else [], "tag": tags}
    for each in failed_requests.find(console.database, 1, None, **own):
        if each.code == "limit_reached" and console.database.now_ns() < each.time_ns + _RECENT_NS:
            return each.time_ns
    return 0


def _read_funds(console: ConsoleContext, viewer: Viewer, payer: Payer) -> AccountFunds:
    funds, providers, signer = AccountFunds(), console.providers().values(), payer.signer
    for provider in (each for each in providers if payer.mandate_to(each.payee)):
        with suppress(AccessDenied):  # the provider has left
            mandate, payee = payer.mandate_to(provider.payee) or b"", provider.payee
            if row := console.ledger.rows.get(MandateRow, [mandate], signer=payee.signer)[0]:
                funds.mandates.append((provider.name, row))
    reachable = [each.payee for each in providers if signer or payer.mandate_to(each.payee)]
    funds.claims = console.run(read_claims(console.async_ledger, payer.account, signer, reachable))
    if signer and (account := console.ledger.accounts.get(payer.account, signer=signer)):
        payees = [each.payee for each in providers]
        funds.account = account
        funds.limits = console.run(
            read_limits(console.async_ledger, signer, account, payees, payer.budget_level)
        )
        funds.grants = _usable_grants(console, signer, account)
        funds.model_name = console.names(x for each in funds.grants for x in each.models or ())
        funds.holds = _own_holds(console, viewer, account, signer) if account.debits_pending else []
    return funds


def _usable_grants(
    console: ConsoleContext, reader: Signer, account: AccountRow
) -> tuple[Grant, ...]:
    """Returns the grants that can pay for an account's calls through this gateway."""
    sellers = [each.payee.signer.principal for each in console.providers().values()]
    return usable_grants(console.run(read_grants(console.async_ledger, reader)), account, sellers)


def _own_holds(
    console: ConsoleContext, viewer: Viewer, account: AccountRow, signer: Signer
) -> list[HoldRow]:
    """Returns the newest open holds of the viewer's keys. The account can have others."""
    holds, tags = console.ledger.holds, console.own_keys(viewer)
    rows = holds.list_open(account.account, signer=signer)[::-1]
    terms = holds.get_terms([each.hold for each in rows], signer=signer) if rows else []
    own = [row for row, each in zip(rows, terms, strict=True) if each and each.end_user in tags]
    return own[: limits.TOP_ROWS]
