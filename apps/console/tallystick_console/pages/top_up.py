"""Adding money: the customer's top-up page, and the seller's redemption codes and float."""

from datetime import timedelta
from typing import Final

from starlette.responses import Response

from tallystick import AccessDenied, ConfigurationError, InvalidArgument
from tallystick.texts.timestamps import start_of
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.pages.forms import amount_field, marking
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.problems.errors import (
    CodeExpired,
    CodeNotFound,
    CodeUsed,
    CreditFailed,
    CreditPending,
    NameTaken,
    NotFound,
)
from tallystick_gateway.store import debits
from tallystick_gateway.store.logins import Role
from tallystick_gateway.top_up import TopUps, payment_url

PAGES: Final = Pages[ConsoleContext]()


@PAGES.get("/top-up", Role.CUSTOMER, menu=translatable("Top up"))
def top_up(console: ConsoleContext, visit: PageRequest) -> Response:
    payer, top_ups, settings = visit.payer, console.top_ups, console.settings.top_up
    links = settings.stripe.links if settings and settings.stripe else ()
    before = visit.number(visit.query("before")) or None
    return visit.render(
        "top_up",
        has_top_ups=top_ups is not None,
        account=visit.attempt(
            lambda: payer.signer and console.ledger.accounts.get(payer.account, signer=payer.signer)
        ),
        links=[(each.label, payment_url(each, payer.account)) for each in links],
        credits=top_ups
        and console.run(top_ups.credits(payer.account, limit=limits.TOP_ROWS, before=before)),
        page_size=limits.TOP_ROWS,
        debits=debits.of_account(console.database, payer.account.hex(), limits.ROWS_PER_PAGE),
    )


@PAGES.post("/top-up", Role.CUSTOMER, form_page=top_up)
def redeem(console: ConsoleContext, visit: PageRequest) -> Response:
    top_ups, _ = _top_ups(console, visit), visit.gettext
    try:
        credit = console.run(top_ups.redeem(visit.field("code"), visit.payer.account))
    except CodeNotFound:
        raise PageError(
            _("This code does not exist. Check it for typing errors."), field="code"
        ) from None
    except CodeUsed:
        raise PageError(_("This code has already been redeemed."), 409, field="code") from None
    except CodeExpired:
        raise PageError(_("This code has expired, or was revoked."), 409, field="code") from None
    except CreditFailed:
        raise PageError(_("Your account cannot receive money. Contact the seller."), 409) from None
    except CreditPending:
        return visit.redirect("/top-up", done="pending")
    return visit.redirect("/top-up", done="credited" if credit.is_new else "repeated")


@PAGES.get("/codes", Role.SELLER, menu=translatable("Top-ups and codes"))
def codes(
    console: ConsoleContext, visit: PageRequest, created: list[str] | None = None
) -> Response:
    if (top_ups := console.top_ups) is None:
        return visit.render("codes", has_top_ups=False)
    before, size = visit.number(visit.query("before")) or None, limits.TOP_ROWS
    recent = console.run(top_ups.credits(limit=size, before=before))
    unfinished = console.run(top_ups.credits(limit=limits.ROWS_PER_PAGE, only_open=True))
    status = None
    try:
        status = visit.attempt(lambda: console.run(top_ups.float_status()))
    except (AccessDenied, ConfigurationError):
        visit.error = visit.gettext("The float's key does not work, so top-ups stay pending.")
    return visit.render(
        "codes",
        has_top_ups=True,
        created=created,
        status=status,
        float_account=console.settings.top_up and console.settings.top_up.account,
        batches=console.run(top_ups.batches(limits.ROWS_PER_PAGE)),
        credits=recent,
        unfinished=unfinished,
        page_size=size,
        names=console.customer_names(visit.who, {x.account for x in (*recent, *unfinished)}),
        max_count=limits.MAX_CODES_PER_BATCH,
    )


@PAGES.post("/codes", Role.SELLER, form_page=codes, shows_secret=True)
def create_codes(console: ConsoleContext, visit: PageRequest) -> Response:
    top_ups, amount, _ = _top_ups(console, visit), amount_field(console, visit), visit.gettext
    with marking("count"):
        count, expires_at = visit.number(visit.field("count"), 1, limits.MAX_CODES_PER_BATCH), 0
    if last_day := visit.field("last_day"):
        with marking("last_day"):
            end = visit.day(last_day, visit.today) + timedelta(days=1)
        expires_at = start_of(end, visit.site.zone) // 10**9
    note, batch_id = visit.field("note"), visit.field("nonce")[:16]
    try:
        created = console.run(
            top_ups.create_codes(amount, count, expires_at=expires_at, note=note, batch_id=batch_id)
        )
    except NameTaken:
        message = _("These codes were already created. If you did not see them, revoke them.")
        raise PageError(message, 409) from None
    except InvalidArgument:
        message = _("Expected at least one code, a last day that has not passed, and a short note.")
        raise PageError(message) from None
    return codes(console, visit, created)


@PAGES.post("/codes/revoke", Role.SELLER, form_page=codes)
def revoke_codes(console: ConsoleContext, visit: PageRequest) -> Response:
    try:
        console.run(_top_ups(console, visit).revoke_batch(visit.field("batch")))
    except (InvalidArgument, NotFound):
        raise visit.not_found() from None
    return visit.redirect("/codes", done="revoked")


def _top_ups(console: ConsoleContext, visit: PageRequest) -> TopUps:
    if console.top_ups is None:
        raise visit.not_found()
    return console.top_ups
