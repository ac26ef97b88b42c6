"""One call with its receipt, its dispute and its refunds, and the list of disputes."""

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from starlette.responses import Response

from tallystick import (
    AccessDenied,
    AccountId,
    ConnectionFailed,
    CorrectionExceeds,
    CorrectionReason,
    CorrectionTooLate,
    DisputeRefused,
    DisputeRow,
    FundsRefused,
    LimitExceeded,
    NameId,
    RecordRefused,
    ReferenceUsed,
)
from tallystick.prices.meters import BY_LABEL, Meter
from tallystick.reading.whole_calls import payer_of
from tallystick.statements.commission import MILLION
from tallystick.statements.reports import Charge, EntryKind, Selection
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.pages.calls import ROLES, build_call_rows
from tallystick_console.pages.forms import amount_field
from tallystick_console.pages.summaries import visible_charges
from tallystick_console.reports.call_details import CallDetails, CallReader
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import decimal, translatable
from tallystick_gateway.billing.disputes import read_disputes
from tallystick_gateway.billing.pricing import listed_price
from tallystick_gateway.customers.lookup import CLOSED
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.logins import Role
from tallystick_ledger.limits import CORRECTION_WINDOW_NS

PAGES: Final = Pages[ConsoleContext]()
_PAYEES: Final = (Role.SELLER, Role.PROVIDER)
_ANSWER_WITHIN_NS: Final = 7 * 86_400 * 10**9
_CLOCK_MARGIN_NS: Final = 60 * 10**9


@PAGES.get("/calls/{sequence}", *ROLES)
def call(console: ConsoleContext, visit: PageRequest) -> Response:
    console.follower.refresh()
    charge, now_ns = _charge(console, visit), console.database.now_ns()
    if charge.kind is EntryKind.CORRECTION and charge.cited:
        return visit.redirect(f"/calls/{charge.cited}")
    details, reasons = None, None
    with suppress(AccessDenied):  # the provider has left
        if reader := visit.attempt(lambda: _reader(console, visit, charge)):
            details, reasons = visit.attempt(reader.details), visit.attempt(reader.refund_reasons)
    name, prices = console.names(charge.total.used), (details or CallDetails()).prices or {}
    meters = [
        (
            name(meter),
            count,
            price and listed_price(price),
            price and (count * price + MILLION // 2) // MILLION,
        )
        for meter, count in charge.total.used.items()
        for price in [prices.get(NameId(meter))]
    ]
    dispute, rest = details and details.dispute, _refundable_amount(charge)
    is_open = bool(dispute and dispute.is_open_at(now_ns))
    return visit.render(
        "call",
        line=build_call_rows(console, visit.who, [charge])[0],
        details=details,
        meters=sorted(meters, key=lambda each: BY_LABEL.get(each[0], Meter.UNKNOWN)),
        rest=rest,
        most=decimal(
            min(rest, dispute.disputed) if dispute and is_open else rest, console.exponent
        ),
        is_open=is_open,
        refund_reasons=reasons or {},
        obstacle=visit.attempt(lambda: _why_no_refund(console, visit, charge)),
        is_too_old=now_ns >= charge.timestamp_ns + CORRECTION_WINDOW_NS - _CLOCK_MARGIN_NS,
        agreement=console.follower.agreement([AccountId(charge.provider)]),
    )


@PAGES.get("/calls/{sequence}/receipt", *ROLES)
def receipt(console: ConsoleContext, visit: PageRequest) -> Response:
    reader = _reader(console, visit, _charge(console, visit))
    sequence = reader.charge.sequence
    found = console.ledger.proofs.receipt(reader.account, sequence, signer=reader.signer)
    if found is None:
        raise visit.not_found()
    payee = console.providers()[AccountId(reader.charge.provider)].name
    with suppress(ConnectionFailed):  # `verify` then says that the names are not proved
        found = console.ledger.proofs.labeled(
            found, reader.account, payee_name=payee, signer=reader.signer
        )
    headers = {"content-disposition": f'attachment; filename="{sequence}.tlog-proof"'}
    return Response(found.encode(), headers=headers, media_type="text/plain")


@PAGES.get("/genesis.bin", *ROLES)
def genesis(console: ConsoleContext, visit: PageRequest) -> Response:
    """The ledger's genesis file, which `tallystick verify` needs."""
    if console.ledger.genesis is None:
        raise visit.not_found()
    return Response(console.ledger.genesis.encode(), media_type="application/octet-stream")


@PAGES.post("/calls/{sequence}/dispute", Role.CUSTOMER, form_page=call)
def dispute(console: ConsoleContext, visit: PageRequest) -> Response:
    charge, signer = _charge_of_form(console, visit), visit.payer.signer
    if signer is None:
        raise PageError(visit.gettext("The gateway holds no key of yours. Use the command."), 403)
    amount, reason = amount_field(console, visit, _refundable_amount(charge)), _reason(visit)
    _require_refundable(console, visit, charge)
    _reader(console, visit, charge)
    left_ns = (
        charge.timestamp_ns + CORRECTION_WINDOW_NS - _CLOCK_MARGIN_NS - console.database.now_ns()
    )
    within_s = max(1, min(left_ns, _ANSWER_WITHIN_NS) // 10**9)
    _record(console, "call.dispute_requested", charge, amount)
    with _refusals(visit):
        console.ledger.disputes.open(
            charge.sequence,
            amount,
            reason,
            answer_within_s=within_s,
            signer=signer,
            deadline_s=limits.WRITE_DEADLINE_S,
        )
    _record(console, "call.disputed", charge, amount)
    return visit.redirect(f"/calls/{charge.sequence}", done="disputed")


@PAGES.post("/calls/{sequence}/refund", *_PAYEES, form_page=call)
def refund(console: ConsoleContext, visit: PageRequest) -> Response:
    """Refunds only if nothing was refunded since the form was shown. The idempotency key has the
    form's remainder, so of simultaneous forms only one refunds, even at different replicas.
    """
    since, charge = time.monotonic(), _charge_of_form(console, visit)
    refunds = Selection(
        [AccountId(charge.provider)], customers=[charge.customer], kinds=[EntryKind.CORRECTION]
    )
    if problem := console.follower.incomplete_reason(refunds, since):
        message = visit.gettext("The console cannot check earlier refunds now. Try again shortly.")
        raise PageError(message, 503, problem)
    charge = _charge_of_form(console, visit)
    shown = visit.number(visit.field("rest"), most=charge.total.charged)
    amount, reason, done = amount_field(console, visit, shown), _reason(visit), "refunded"
    if shown != _refundable_amount(charge):
        return visit.redirect(f"/calls/{charge.sequence}", done="repeated")
    _require_refundable(console, visit, charge)
    reader = _reader(console, visit, charge)
    if (row := reader.dispute()) and row.is_open_at(console.database.now_ns()):
        message = visit.gettext("Nothing was paid, because a dispute has arrived. Answer it below.")
        raise PageError(message, 409)
    _record(console, "call.refund_requested", charge, amount)  # in case its outcome is never known
    with _refusals(visit):
        try:
            console.ledger.payments.refund(
                charge.sequence,
                amount,
                reason,
                payer=payer_of(reader.entry) if reader.entry else None,
                idempotency_key=f"console refund {charge.sequence} of {shown}",
                signer=reader.signer,
                deadline_s=limits.WRITE_DEADLINE_S,
            )
            _record(console, "call.refunded", charge, amount)
        except ReferenceUsed:
            done = "repeated"
    console.follower.refresh(limits.LEDGER_DEADLINE_S)
    return visit.redirect(f"/calls/{charge.sequence}", done=done)


@PAGES.post("/calls/{sequence}/answer", *_PAYEES, form_page=call)
def answer(console: ConsoleContext, visit: PageRequest) -> Response:
    charge = _charge_of_form(console, visit)
    _require_refundable(console, visit, charge)
    reader = _reader(console, visit, charge)
    sequence, row = reader.charge.sequence, reader.dispute()
    if not row or str(row.opened_at_ns) != visit.field("opened") or row.answered_at_ns:
        raise PageError(visit.gettext("This dispute has been answered, or has lapsed."), 409)
    amount = 0 if visit.field("reject") else amount_field(console, visit, row.disputed)
    _record(console, "dispute.answer_requested", reader.charge, amount)
    with _refusals(visit):
        console.ledger.disputes.answer(
            sequence, amount, signer=reader.signer, deadline_s=limits.WRITE_DEADLINE_S
        )
    _record(console, "dispute.answered", reader.charge, amount)
    console.follower.refresh(limits.LEDGER_DEADLINE_S)
    return visit.redirect(f"/calls/{sequence}", done="refunded" if amount else "rejected")


@PAGES.get("/disputes", *_PAYEES, menu=translatable("Disputes"))
def disputes(console: ConsoleContext, visit: PageRequest) -> Response:
    providers, now_ns = console.visible_providers(visit.who), console.database.now_ns()
    rows: list[DisputeRow] = []
    departed = []
    for provider in providers.values():
        found = console.run(read_disputes(console.async_ledger, provider.payee))
        rows += found or ()
        departed += [provider.name] if found is None else []
    waiting = sorted((x for x in rows if x.is_open_at(now_ns)), key=lambda x: x.deadline_ns)
    ended = sorted((x for x in rows if not x.is_open_at(now_ns)), key=lambda x: -x.opened_at_ns)
    start = visit.number(visit.query("start"))
    end = start + limits.ROWS_PER_PAGE
    page, ended = waiting[start:end], ended[: limits.TOP_ROWS]
    return visit.render(
        "disputes",
        waiting=page,
        following=end if end < len(waiting) else 0,
        ended=ended,
        departed=departed,
        rejected=_recently_rejected(console) if page else (),
        now_ns=now_ns,
        providers=providers,
        names=console.customer_names(visit.who, {x.payer_account for x in (*page, *ended)}),
    )


def _recently_rejected(console: ConsoleContext) -> set[str]:
    """Returns the numbers of calls, because the ledger keeps only each call's last dispute."""
    answers = audit_log.latest(console.database, "dispute.answered", limits.RECENT_ANSWERS)
    return {each.subject for each in answers if each.details.get("minor_units") == "0"}


def _charge(console: ConsoleContext, visit: PageRequest) -> Charge:
    """Returns the charge in the path, if it is the viewer's."""
    selection = visible_charges(console, visit.who)
    sequence = visit.number(visit.request.path_params["sequence"])
    found = console.follower.charges().charge(selection, sequence)
    if found is None:
        raise visit.not_found()
    return found


def _charge_of_form(console: ConsoleContext, visit: PageRequest) -> Charge:
    """Like `_charge`, but refuses a form whose call a restore has replaced with another."""
    charge = _charge(console, visit)
    if visit.field("charged_at") not in {"", str(charge.timestamp_ns)}:
        raise PageError(visit.gettext("This number now belongs to another call."), 409)
    return charge


def _reader(console: ConsoleContext, visit: PageRequest, charge: Charge) -> CallReader:
    """Checks that the ledger has the charge. Reads with the customer's own key if the viewer has
    one, and else with the provider's. For the seller, a customer's key replaces a revoked one.
    """
    payer, provider = visit.who.payer, console.providers()[AccountId(charge.provider)]
    if visit.who.role is Role.SELLER and console.has_left(provider):
        payer = next((x for x in console.lookup.readers([charge.customer]) if x.signer), None)
    payee = provider.payee
    side = (
        (payer.account, payer.signer) if payer and payer.signer else (payee.account, payee.signer)
    )
    reader = CallReader(console.ledger, charge, *side)
    if reader.entry is None:  # a restore has lost it, and its number may now be somebody else's
        raise visit.not_found()
    return reader


def _why_no_refund(console: ConsoleContext, visit: PageRequest, charge: Charge) -> str:
    """Returns why a call can be neither refunded nor disputed here, or "" if it can."""
    if console.has_left(console.providers()[AccountId(charge.provider)]):
        return visit.gettext(
            "This call's provider has left, so only the provider itself can refund the call or "
            "answer a dispute, with its own key."
        )
    customer = console.lookup.customer(charge.customer.hex())
    if customer and customer.is_managed and customer.state == CLOSED:
        return visit.gettext(
            "This customer's account is closed, so it can get no refund. Repay the customer "
            "outside the ledger."
        )
    return ""


def _require_refundable(console: ConsoleContext, visit: PageRequest, charge: Charge) -> None:
    if reason := _why_no_refund(console, visit, charge):
        raise PageError(reason, 409)


def _record(console: ConsoleContext, action: str, charge: Charge, amount: int) -> None:
    details = {"account": charge.customer.hex(), "minor_units": str(amount)}
    audit_log.notify(console.database, action, str(charge.sequence), "", **details)


def _refundable_amount(charge: Charge) -> int:
    return charge.total.charged - sum(each.total.given_back for each in charge.corrections)


def _reason(visit: PageRequest) -> CorrectionReason:
    return CorrectionReason.__members__.get(visit.field("reason"), CorrectionReason.OTHER)


@contextmanager
def _refusals(visit: PageRequest) -> Iterator[None]:
    _ = visit.gettext
    try:
        yield
    except RecordRefused as error:
        for kind, message in (
            (CorrectionExceeds, _("That is more than what is left of this charge.")),
            (CorrectionTooLate, _("This call is over 90 days old, or its record was lost.")),
            (DisputeRefused, _("The dispute has changed meanwhile. Check it below.")),
            (
                LimitExceeded,
                _("This exceeds the refund limit of the gateway's key. Use the command."),
            ),
            (FundsRefused, _("The provider's balance is too low for this refund.")),
        ):
            if isinstance(error, kind):
                raise PageError(message, 409) from error
        raise
