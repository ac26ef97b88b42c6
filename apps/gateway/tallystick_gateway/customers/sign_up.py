"""Makes a stranger a managed customer, once for each invitation or redemption code.

One transaction creates the customer, uses up the code, and records its payment. The top-ups then
complete that payment exactly once. Before that, a request holds the code for a while, so that
concurrent ones do not each register a principal, which a ledger never forgets.
"""

from asyncio import to_thread
from contextlib import suppress
from functools import partial
from typing import Final

from tallystick import InvalidArgument, TallystickError
from tallystick_gateway import limits
from tallystick_gateway.customers.managed import (
    CustomerDetails,
    Customers,
)
from tallystick_gateway.customers.rules import clean_contact, split_name
from tallystick_gateway.problems.errors import (
    AlreadyTaken,
    CodeExpired,
    CodeUsed,
    NotFound,
    Rejected,
)
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import customers, sign_ups
from tallystick_gateway.store.admission import count_call
from tallystick_gateway.store.api_keys import MAIN, hash_of
from tallystick_gateway.store.codes import CODE_SOURCE, RedemptionCodes
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.logins import CONSOLE_PATH
from tallystick_gateway.store.payments import Payments
from tallystick_gateway.store.sign_ups import CODES, INVITATIONS, SignUp

_PROGRAMS_LABEL: Final = "programs"


def open_kinds(database: Database, settings: Settings) -> list[str]:
    """Returns the kinds that the seller allows, and that the settings make possible."""
    kinds = sign_ups.allowed(database) if settings.register_key else []
    return [each for each in kinds if each != CODES or settings.top_up]


def invitation_url(origin: str, secret: str) -> str:
    return f"{origin}{CONSOLE_PATH}/sign-up#{secret}"


def look_up(database: Database, settings: Settings, code: str) -> SignUp:
    """Returns an unused or a used invitation or code.

    Raises:
        CodeNotFound, CodeExpired: It is of no use.
        Rejected: Sign-up with this kind is closed.
    """
    kind = INVITATIONS if code.startswith(sign_ups.PREFIX) else CODES
    if not (kinds := open_kinds(database, settings)):
        raise Rejected("Sign-up is closed.")
    if kind == CODES and kind in kinds:
        payment_id = RedemptionCodes(database).look_up(code)[0]
        return sign_ups.find(database, payment_id) or SignUp(payment_id, CODES)
    found = sign_ups.find(database, sign_ups.id_of(code)) if kind in kinds else None
    if found is None or found.status(database.now_s()) in {"revoked", "expired"}:
        raise CodeExpired("This invitation does not exist, has expired, or was revoked.")
    return found


async def sign_up(
    service: Customers, code: str, details: CustomerDetails, nonce: str
) -> tuple[Customer, str, str]:
    """Returns a new customer, its main key, and a key for programs, which cannot manage the team.
    The caller then redeems a redemption code for it.

    A repetition with the same `nonce` means that the response was lost, and gets new API keys.

    Raises:
        CodeNotFound, CodeExpired, CodeUsed: The code is of no use.
        Rejected: The code is not used up.
    """
    customer, secret = await _create(service, code, details, nonce)
    for main in await to_thread(service.keys.select, hash=hash_of(secret)):
        return customer, secret, await to_thread(service.keys.make_child, main, _PROGRAMS_LABEL)
    raise CodeUsed("This code has already been used.")  # a repetition has replaced the key


async def _create(
    service: Customers, code: str, details: CustomerDetails, nonce: str
) -> tuple[Customer, str]:
    database = service.database
    found = await to_thread(look_up, database, service.settings, code)
    if nonce and found.attempt == hash_of(nonce) and database.now_s() < found.held_until:
        customer = await service.customer(found.account)
        with suppress(NotFound):
            if (key := await service.key_of(customer, MAIN)) and not key.revoked_at:
                return customer, await to_thread(service.keys.rotate, key.name)
    held = await to_thread(_hold, service, code, details)
    try:
        return await service.create(details, on_create=partial(_use, service, code, nonce))
    except TallystickError:
        await to_thread(_release, database, held)
        raise


def _unused(service: Customers, code: str) -> SignUp:
    found = look_up(service.database, service.settings, code)
    with suppress(NotFound):
        if found.account or Payments(service.database).get(CODE_SOURCE, found.id):
            raise CodeUsed("This code has already been used.")
    return found


def _hold(service: Customers, code: str, details: CustomerDetails) -> SignUp:
    database, console = service.database, service.settings.console
    _unused(service, code)  # first, so that only its owner learns which names are taken
    name, shown = split_name(details.name)
    clean_contact(details.contact)
    customers.require_free(database, name)
    is_taken = True
    with suppress(InvalidArgument):  # commands also find a customer by its display name
        is_taken = any(customers.account_of(database, each) for each in (name, shown))
    is_taken |= bool(service.keys.select(name=name))  # a revoked key may be created again
    if is_taken or (console and console.oidc and name in console.oidc.teams):
        raise AlreadyTaken("A customer or an API key is already named %(name)s.", "name", name=name)
    with database.change(is_quiet=True):
        if (found := _unused(service, code)).held_until > database.now_s():
            raise Rejected("Another request is using this code. Try again in a minute.")
        held = sign_ups.save(database, found, held_until=database.now_s() + limits.SIGN_UP_HOLD_S)
    if count_call(database, "all sign-ups", 3_600)[0] > limits.MAX_SIGN_UPS_PER_HOUR:
        _release(database, held)
        raise Rejected("Too many people are signing up. Try again in an hour.")
    return held


def _release(database: Database, held: SignUp) -> None:
    with database.change(is_quiet=True):
        if sign_ups.find(database, held.id) == held:
            sign_ups.save(database, held, held_until=0)


def _use(service: Customers, code: str, nonce: str, customer: Customer) -> None:
    database, found = service.database, _unused(service, code)
    repeat = {"attempt": hash_of(nonce), "held_until": database.now_s() + limits.SIGN_UP_REPEAT_S}
    sign_ups.save(database, found, "completed", account=customer.account, **repeat)
    if found.kind == CODES:
        payment_id, amount, note = RedemptionCodes(database).look_up(code)
        Payments(database).record(CODE_SOURCE, payment_id, customer.id, amount, note)
