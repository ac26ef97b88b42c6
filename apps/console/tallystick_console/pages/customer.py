"""The seller's page for one customer, with all that it can do to that customer."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from starlette.responses import Response

from tallystick import AccessDenied, ArchiveUnavailable, InvalidArgument
from tallystick.statements import reports
from tallystick.statements.internal import OldChargesUnreadable
from tallystick.statements.reports import Dimension, Selection
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.pages.calls import CallRow, build_call_rows
from tallystick_console.pages.customer_types import Standing, read_standings
from tallystick_console.pages.forms import (
    added_with,
    amount_field,
    customer_of,
    keys_to_end,
    stopped_keys,
)
from tallystick_console.pages.summaries import (
    BY_PAYER,
    build_chart,
    chart_period,
    summarize,
    visible_charges,
)
from tallystick_console.pages.team import budget_fields
from tallystick_console.web.rejections import translate
from tallystick_console.web.site import PageRequest, Pages
from tallystick_gateway.customers.lookup import Customer, Member
from tallystick_gateway.problems.errors import (
    CreditConflict,
    CreditFailed,
    CreditHeld,
    CreditPending,
    Rejected,
)
from tallystick_gateway.problems.seller_problems import Problem
from tallystick_gateway.store import debits
from tallystick_gateway.store.debits import CHARGEBACK, RETURN
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.payments import Payments

PAGES: Final = Pages[ConsoleContext]()
_PATH: Final = "/customers/{account}"
_SOURCE: Final = "console"


@PAGES.get(_PATH, Role.SELLER)
def customer_page(console: ConsoleContext, visit: PageRequest) -> Response:
    return show_customer(console, visit, _customer(console, visit))


def show_customer(
    console: ConsoleContext,
    visit: PageRequest,
    customer: Customer,
    secret: str = "",
    added: Sequence[Member] = (),
) -> Response:
    service, top_ups, period = console.customers, console.top_ups, chart_period(visit)
    console.follower.refresh()
    selection = replace(visible_charges(console, visit.who, period), customers=[customer.id])
    agreement = console.follower.agreement(selection.accounts)
    by = Dimension.DAY, Dimension.MODEL, *BY_PAYER
    days = console.follower.read(lambda x: reports.sums(x, selection, *by, zone=period.zone))
    keys = console.follower.read(
        lambda x: reports.sums(x, selection, Dimension.END_USER, *BY_PAYER)
    )
    daily = visit.attempt(lambda: summarize(console, days))
    summary = visit.attempt(lambda: summarize(console, keys))
    ranked = summary.by(lambda group: group.end_user or b"") if summary else {}
    by_key = dict([*ranked.items()][: limits.TOP_ROWS])
    standing = visit.attempt(lambda: _standing(console, customer)) or Standing()
    unsettled = visit.attempt(lambda: console.run(service.unsettled(customer)))
    return visit.render(
        "customer",
        customer=customer,
        from_call=visit.number(visit.query("call")),
        secret=secret,
        added=added,
        stopped=stopped_keys(console, visit, customer) if secret else (),
        period=period,
        standing=standing,
        chart=daily and build_chart(daily, period),
        latest=visit.attempt(lambda: _latest_calls(console, visit, selection)),
        claims=standing.account and visit.attempt(lambda: console.run(service.claims(customer))),
        providers=console.providers(),
        state=visit.attempt(lambda: console.run(service.state(customer))),
        total=summary and summary.total(),
        by_key=by_key,
        key_names=console.key_names(visit.who, [customer.id], by_key),
        credits=top_ups and console.run(top_ups.credits(customer.id, limit=limits.TOP_ROWS)),
        debits=debits.of_account(console.database, customer.account, limits.TOP_ROWS),
        causes=visit.query("done") == "pending" and visit.attempt(lambda: _why_pending(console)),
        unsettled=[translate(visit, each) for each in unsettled or ()],
        returned=debits.returned_at_closing(console.database, customer.account),
        now_ns=console.database.now_ns(),
        agreement=agreement,
    )


def _standing(console: ConsoleContext, customer: Customer) -> Standing:
    account = console.run(console.customers.account(customer))
    return read_standings(console, {customer.id: account})[customer.id] if account else Standing()


def _latest_calls(
    console: ConsoleContext, visit: PageRequest, selection: Selection
) -> list[CallRow] | None:
    """Returns the rows of the most recent calls in `selection`, or None if they cannot be read.

    A failure to read old calls is not raised, because the page's forms must still work.
    """
    try:
        found = console.follower.charges().charges(selection, None, limits.LATEST_CALLS)
    except (AccessDenied, ArchiveUnavailable, OldChargesUnreadable):
        return None
    return build_call_rows(console, visit.who, found)


@PAGES.post(f"{_PATH}/details", Role.SELLER, form_page=customer_page)
def change_details(console: ConsoleContext, visit: PageRequest) -> Response:
    customer = _customer(console, visit)
    display_name, contact = (
        visit.field(name) if visit.is_edited(name) else None for name in ("display_name", "contact")
    )
    console.run(console.customers.edit(customer, display_name=display_name, contact=contact))
    return _done(visit)


@PAGES.post(f"{_PATH}/limit", Role.SELLER, form_page=customer_page)
def set_limit(console: ConsoleContext, visit: PageRequest) -> Response:
    customer = _customer(console, visit)
    console.run(console.customers.set_limit(customer, budget_fields(console, visit)))
    return _done(visit)


@PAGES.post(f"{_PATH}/credit", Role.SELLER, form_page=customer_page)
def credit(console: ConsoleContext, visit: PageRequest) -> Response:
    customer, amount = _customer(console, visit), amount_field(console, visit)
    if console.top_ups is None:
        raise visit.not_found()
    known = (each.payment_id for each in Payments(console.database).credited(customer.id))
    payment = _SOURCE, _payment_id(visit, known), customer.id, amount
    try:
        done = console.run(console.top_ups.credit(*payment))
    except CreditPending:
        return _done(visit, "pending")
    except CreditHeld:
        return _done(visit, "held")
    except CreditConflict:
        raise Rejected(
            "This ID was already used for another customer or amount.", "reference"
        ) from None
    except InvalidArgument:
        raise Rejected("An ID has 1 to 128 ASCII characters.", "reference") from None
    except CreditFailed:
        raise PageError(visit.gettext("This account cannot receive money."), 409) from None
    return _done(visit, "saved" if done.is_new else "repeated")


@PAGES.post(f"{_PATH}/debit", Role.SELLER, form_page=customer_page)
def debit(console: ConsoleContext, visit: PageRequest) -> Response:
    customer, amount = _customer(console, visit), amount_field(console, visit)
    kind = CHARGEBACK if visit.field("kind") == CHARGEBACK else RETURN
    earlier = {each.id: each for each in debits.of_account(console.database, customer.account)}
    debit_id = _payment_id(visit, earlier)
    done = console.run(console.customers.withdraw(customer, kind, debit_id, amount))
    if debit_id in earlier:
        return _done(visit, "already_taken")
    return _done(visit, "taken" if done.amount == done.requested else "short")


def _payment_id(visit: PageRequest, known: Iterable[str]) -> str:
    """Returns the form's ID, spelled like a known one that differs from it only in case."""
    typed = visit.field("reference") or visit.field("id")
    same = [each for each in known if each.lower() == typed.lower()]
    return same[0] if same and typed not in same else typed


@PAGES.post(f"{_PATH}/key", Role.SELLER, form_page=customer_page, shows_secret=True)
def replace_key(console: ConsoleContext, visit: PageRequest) -> Response:
    customer = _customer(console, visit)
    added = added_with(console, visit, console.run(console.customers.first_key(customer)))
    _, secret = console.run(console.customers.replace_key(customer, ends=keys_to_end(visit)))
    return show_customer(console, visit, customer, secret, added)


@PAGES.post(f"{_PATH}/pause", Role.SELLER, form_page=customer_page)
def pause(console: ConsoleContext, visit: PageRequest) -> Response:
    customer, is_paused = _customer(console, visit), not visit.field("resume")
    console.run(console.customers.pause(customer, is_paused=is_paused))
    return _done(visit)


@PAGES.post(f"{_PATH}/close", Role.SELLER, form_page=customer_page)
def close(console: ConsoleContext, visit: PageRequest) -> Response:
    customer = _customer(console, visit)
    if visit.field("name") != customer.name:
        raise Rejected("Type %(name)s to confirm.", "name", name=customer.name)
    console.run(console.customers.close(customer))
    return _done(visit)


@PAGES.post(f"{_PATH}/takeover", Role.SELLER, form_page=customer_page)
def answer_takeover(console: ConsoleContext, visit: PageRequest) -> Response:
    """The form has the code that the seller saw, because the customer can replace its request."""
    customer, service = _customer(console, visit), console.customers
    if visit.field("decline"):
        console.run(service.decline_takeover(customer))
    else:
        console.run(service.approve_takeover(customer, visit.field("code")))
    return _done(visit)


def _why_pending(console: ConsoleContext) -> list[Problem]:
    return console.run(console.top_ups.explain_pending()) if console.top_ups else []


def _customer(console: ConsoleContext, visit: PageRequest) -> Customer:
    return customer_of(console, visit, visit.request.path_params["account"])


def _done(visit: PageRequest, outcome: str = "saved") -> Response:
    return visit.redirect(visit.path.rpartition("/")[0], done=outcome)
