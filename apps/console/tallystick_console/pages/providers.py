"""The seller's pages to invite, accept, pause and remove the providers of a hub."""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from starlette.responses import Response

from tallystick import ConfigurationError, InvalidArgument, SigningKey
from tallystick.environment import MACHINE
from tallystick.profile import find_profile, load_signer
from tallystick.texts.address_book import AddressBook, load_book
from tallystick.texts.settings_files import validate_settings
from tallystick_cli.support.invitations import SUFFIX, HubTerms, blank_invitation, public_endpoints
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.cli.shared import note_party
from tallystick_gateway.hub.acceptance import OfferReview, describe_models, pause_provider
from tallystick_gateway.hub.providers import Providers
from tallystick_gateway.hub.terms import Terms
from tallystick_gateway.store import audit_log, status
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.providers import ProviderFile, ProviderStore

PAGES: Final = Pages[ConsoleContext]()


@PAGES.get("/providers", Role.SELLER, menu=translatable("Providers"))
def providers(
    console: ConsoleContext, visit: PageRequest, offer: OfferReview | None = None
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
        priced={each.provider for each in status.read_offers(console.database) if each.prices},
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
    with _naming(visit.gettext("Name or addresses")):
        book = _address_book(console)
        if name in {*book.principals, *(each.name for each in console.providers().values())}:
            raise InvalidArgument(visit.gettext("This name is taken. Choose another one."))
        hub = HubTerms(
            name=settings.name,
            principal=ledger.principal.hex(),
            unit=book.unit(settings.unit).hex(),
            commission=settings.commission or "0",
        )
        blank = blank_invitation(ledger, settings.profile, book, name, visit.field("nodes"), hub)
        registrar = load_signer(settings.file(settings.register_key), ledger.genesis)
    key = SigningKey(MACHINE.random_bytes(32))
    book.principals[name] = principal = ledger.principals.register(key, signer=registrar).id
    audit_log.notify(console.database, "provider.invited", name, "", principal=principal.hex())
    with suppress(ConfigurationError):  # a read-only profile
        book.save()
    file = blank.model_copy(update={"principal": principal.hex(), "key": key.seed.hex()})
    headers = {"content-disposition": f'attachment; filename="{name}{SUFFIX}"'}
    return Response(file.model_dump_json(indent=2), headers=headers, media_type="application/json")


@PAGES.post("/providers/accept", Role.SELLER, form_page=providers, has_file=True)
def accept(console: ConsoleContext, visit: PageRequest) -> Response:
    """Shows the offer in a file or of a provider, and accepts it if it is the one that was seen."""
    admin = Providers(console.async_ledger, console.database, console.settings)
    name, hidden = visit.field("provider"), bool(visit.field("hidden_reasoning"))
    with _naming(visit.gettext("Provider file")):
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
            ProviderStore(console.database).remove(name)
        elif action in {"pause", "resume"}:
            pause_provider(console.database, name, is_paused=action == "pause")
        else:
            raise InvalidArgument("Expected the action pause, resume or remove.")
    return visit.redirect("/providers")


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
    if not isinstance(content := _json_of(visit), dict):
        raise InvalidArgument(visit.gettext("Expected the file NAME.provider.json."))
    return validate_settings(ProviderFile, content, "The options")


def _address_book(console: ConsoleContext) -> AddressBook:
    profile = find_profile(console.settings.profile)
    return load_book(profile.parent if profile else console.settings.directory)
