"""The seller's pages to invite, accept, pause and remove the providers of a hub."""

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from starlette.responses import Response

from tallystick import ConfigurationError, InvalidArgument, SigningKey
from tallystick.environment import MACHINE
from tallystick.profile import find_profile, load_signer
from tallystick.texts.address_book import AddressBook, load_book, require_name
from tallystick.texts.settings_files import validate_settings
from tallystick_cli.support.invitations import SUFFIX, HubTerms, blank_invitation, public_endpoints
from tallystick_console import limits
from tallystick_console.console import ConsoleContext, ProviderInfo
from tallystick_console.errors import PageError
from tallystick_console.pages.forms import marking
from tallystick_console.pages.provider_states import read_provider_states
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.disputes import read_disputes
from tallystick_gateway.cli.shared import note_party
from tallystick_gateway.hub.acceptance import OfferReview, describe_models, pause_provider
from tallystick_gateway.hub.providers import Providers
from tallystick_gateway.hub.terms import Terms
from tallystick_gateway.settings.price_bands import by_band
from tallystick_gateway.store import audit_log, status
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.providers import ProviderFile, ProviderStore

PAGES: Final = Pages[ConsoleContext]()
_INVITED: Final = "provider.invited"


@PAGES.get("/providers", Role.SELLER, menu=translatable("Providers"))
def providers(
    console: ConsoleContext,
    visit: PageRequest,
    offer: OfferReview | None = None,
    unsettled: Sequence[str] = (),
) -> Response:
    settings = console.settings
    amounts, members = AmountFormat(console.async_ledger, settings.unit), []
    for each in (x for x in ProviderStore(console.database).all() if not x.is_removed):
        terms = Terms.of(each)
        members.append((each, terms, describe_models(each.file, terms, settings, amounts)))
    return visit.render(
        "providers",
        members=members,
        offer=offer,
        # A page escapes control characters, such as the carriage returns that a browser sends.
        file=json.dumps(_json_of(visit)) if offer else visit.field("file").replace("\r", ""),
        states=read_provider_states(console.database),
        charged={(x.provider, x.model): x.prices for x in status.read_offers(console.database)},
        by_band=by_band,
        invited=_unanswered_invitations(console),
        unsettled=unsettled,
        may_invite=settings.register_key is not None,
        endpoints=", ".join(public_endpoints(console.ledger, settings.profile)),
        commission=settings.commission or "0",
        count_ratios=status.read_recounts(console.database),
    )


@PAGES.post("/providers/invite", Role.SELLER, form_page=providers, shows_secret=True)
def invite(console: ConsoleContext, visit: PageRequest) -> Response:
    settings, ledger, name = console.settings, console.ledger, visit.field("name")
    if settings.register_key is None:
        raise visit.not_found()
    _require_free_name(console, visit, name)
    with marking("nodes"), _naming(visit.gettext("Addresses of the nodes")):
        book = _address_book(console)
        hub = HubTerms(
            name=settings.name,
            principal=ledger.principal.hex(),
            unit=book.unit(settings.unit).hex(),
            commission=settings.commission or "0",
        )
        blank = blank_invitation(ledger, settings.profile, book, name, visit.field("nodes"), hub)
        registrar = load_signer(settings.file(settings.register_key), ledger.genesis)
    key = SigningKey(MACHINE.random_bytes(32))
    made = ledger.principals.register(key, signer=registrar, deadline_s=limits.WRITE_DEADLINE_S)
    book.principals[name] = principal = made.id
    audit_log.notify(
        console.database, _INVITED, name, "", principal=principal.hex(), nodes=visit.field("nodes")
    )
    with suppress(ConfigurationError):  # a read-only profile
        book.save(replace=bool(visit.field("replace")))
    file = blank.model_copy(update={"principal": principal.hex(), "key": key.seed.hex()})
    headers = {"content-disposition": f'attachment; filename="{name}{SUFFIX}"'}
    return Response(file.model_dump_json(indent=2), headers=headers, media_type="application/json")


@PAGES.post("/providers/accept", Role.SELLER, form_page=providers, has_file=True)
def accept(console: ConsoleContext, visit: PageRequest) -> Response:
    """Shows the offer in a file or of a provider, and accepts it if it is the one that was seen."""
    admin = Providers(console.async_ledger, console.database, console.settings)
    name, hidden = visit.field("provider"), bool(visit.field("hidden_reasoning"))
    with marking("file"), _naming(visit.gettext("Provider file")):
        file, book = None if name else _provider_file(visit), _address_book(console)

        def review(**options: bool) -> OfferReview:
            work = (
                admin.add_provider(file, **options)
                if file
                else admin.accept_provider(name, **options)
            )
            return console.run(work)

        if (offer := review(is_dry_run=True)).fingerprint != visit.field("seen"):
            if visit.field("seen"):
                visit.error = visit.gettext("The offer has changed. Check it again.")
            return providers(console, visit, offer)
        review(hidden_reasoning=hidden)
    if file:
        with suppress(ConfigurationError, InvalidArgument):  # a read-only profile
            account = f"{file.name}.hub", file.account_id, console.settings.unit
            note_party(book, file.name, file.signer(file.meter_key).principal, *account)
    return visit.redirect("/providers", done="accepted")


@PAGES.post("/providers/change", Role.SELLER, form_page=providers)
def change(console: ConsoleContext, visit: PageRequest) -> Response:
    name, action = visit.field("provider"), visit.field("action")
    with _naming(visit.gettext("Provider")):
        if action == "remove":
            unsettled = [] if visit.field("confirmed") else _unsettled(console, visit, name)
            if unsettled:
                return providers(console, visit, unsettled=unsettled)
            ProviderStore(console.database).remove(name)
        elif action in {"pause", "resume"}:
            pause_provider(console.database, name, is_paused=action == "pause")
        else:
            raise InvalidArgument("Expected the action pause, resume or remove.")
    return visit.redirect("/providers", done=action)


def _unsettled(console: ConsoleContext, visit: PageRequest, name: str) -> list[str]:
    """Returns what the seller should know before it removes a provider."""
    for provider in console.providers().values():
        if provider.name == name and provider.member and not provider.member.is_removed:
            found = visit.attempt(partial(_read_unsettled, console, visit, provider))
            return (
                [visit.gettext("Its disputes cannot be checked now.")] if found is None else found
            )
    return []


def _read_unsettled(
    console: ConsoleContext, visit: PageRequest, provider: ProviderInfo
) -> list[str]:
    _, amounts = visit.gettext, AmountFormat(console.async_ledger, console.settings.unit)
    rows, found = console.run(read_disputes(console.async_ledger, provider.payee)) or (), []
    if count := sum(each.is_open_at(console.database.now_ns()) for each in rows):
        found.append(
            _(
                "Open disputes: %(count)s. After its removal it cannot log in, so you answer them.",
                count=count,
            )
        )
    for member in ProviderStore(console.database).all():  # with its latest totals
        if member.file.account_id != provider.payee.account:
            continue
        if member.arrears:
            found.append(
                _("It owes %(amount)s in commission.", amount=amounts.format(member.arrears))
            )
        if overpaid := console.overpaid_commission(member):
            found.append(
                _(
                    "After refunds, you have collected %(amount)s too much commission. Pay that "
                    "back yourself.",
                    amount=amounts.format(overpaid),
                )
            )
    return found


def _unanswered_invitations(console: ConsoleContext) -> dict[str, audit_log.Entry]:
    """Returns the last invitation of each provider that was invited here and has not joined."""
    joined = {each.name for each in console.providers().values()}
    entries = audit_log.latest(console.database, _INVITED, limits.ROWS_PER_PAGE)
    return {each.subject: each for each in entries[::-1] if each.subject not in joined}


def _require_free_name(console: ConsoleContext, visit: PageRequest, name: str) -> None:
    """An unanswered invitation keeps its name, unless the form replaces it."""
    try:
        require_name(name)
    except InvalidArgument:
        message = visit.gettext(
            "A name has up to 64 letters, digits, dots, dashes and underscores."
        )
        raise PageError(message, field="name") from None
    principals = _address_book(console).principals
    earlier = visit.field("replace") and _unanswered_invitations(console).get(name)
    if earlier and earlier.text("principal") == principals.get(name, b"").hex():
        return
    taken = (*principals, *(x.name for x in console.providers().values()))
    if name.lower() in map(str.lower, taken):
        raise PageError(visit.gettext("This name is taken. Choose another one."), field="name")


@contextmanager
def _naming(field: str) -> Iterator[None]:
    try:
        yield
    except (ConfigurationError, InvalidArgument) as error:
        raise PageError(f"{field}: {error.message.removeprefix('The options: ')}") from None


def _json_of(visit: PageRequest) -> object:
    try:
        return json.loads(visit.field("file").removeprefix("\N{BYTE ORDER MARK}"))
    except (ValueError, RecursionError):
        return None


def _provider_file(visit: PageRequest) -> ProviderFile:
    if not isinstance(content := _json_of(visit), dict) or "genesis" in content:  # an invitation
        raise InvalidArgument(visit.gettext("Expected the file NAME.provider.json."))
    return validate_settings(ProviderFile, content, "The options")


def _address_book(console: ConsoleContext) -> AddressBook:
    profile = find_profile(console.settings.profile)
    return load_book(profile.parent if profile else console.settings.directory)
