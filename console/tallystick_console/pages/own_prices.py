"""Changes the seller's own prices. They are in `gateway.toml` and nowhere else, so this page edits
that file, and the gateway applies it like any other edit.
"""

import re
from collections.abc import Iterator
from typing import Any, Final

import tomlkit
from starlette.responses import Response

from tallystick import ConfigurationError, InvalidArgument, NameKind
from tallystick.texts.settings_files import validate_settings
from tallystick.texts.text_files import locked, read_text, write_text
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.errors import PageError
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway import limits as gateway_limits
from tallystick_gateway.settings import FILE_NAME, FREE, Settings
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.directory import is_replica
from tallystick_gateway.store.logins import Role

PAGES: Final = Pages[ConsoleContext]()
_USUAL_METERS: Final = ("input", "output", "cache_read")
_NUMBER: Final = re.compile(r"[0-9]{1,20}(\.[0-9]{1,20})?")


@PAGES.get("/own-prices", Role.SELLER, menu=translatable("Your prices"))
def own_prices(console: ConsoleContext, visit: PageRequest) -> Response:
    directory, after = console.settings.directory, visit.query("after")
    try:
        settings = Settings.load(directory)
    except ConfigurationError as error:
        visit.error, settings = visit.error or error.message, console.settings
    own = {
        name: route.prices
        for name, route in sorted(settings.routes.items())
        if name > after and (route.upstream or route.upstreams)
        if route.provider in {None, settings.name}
    }
    shown = [*own.items()][: limits.ROWS_PER_PAGE]
    return visit.render(
        "own_prices",
        models=shown,
        meters=lambda prices: [*_meters(prices)],
        following=shown[-1][0] if len(own) > len(shown) else "",
        is_replica=is_replica(directory),
    )


@PAGES.post("/own-prices", Role.SELLER, form_page=own_prices)
def change_prices(console: ConsoleContext, visit: PageRequest) -> Response:
    _, path, model = visit.gettext, console.settings.directory / FILE_NAME, visit.form.get("model")
    if is_replica(path.parent):
        raise PageError(_("This replica cannot change prices. Use the first gateway."), 409)
    try:
        with locked(path), console.database.change(is_quiet=True) as change:
            file: Any = tomlkit.parse(read_text(path))
            prices = file.get("routes", {}).get(model, {}).get("prices")
            if not prices:
                raise PageError(_("This model has no prices in the gateway's settings."))
            old = {meter: str(price) for meter, price in prices.items()}
            if visit.field("before") != ",".join(map("=".join, old.items())):
                raise PageError(_("These prices have changed meanwhile. Check them again."), 409)
            for meter in _meters(old):
                if price := _price_field(console, visit, meter, old):
                    prices[meter] = price
                else:
                    prices.pop(meter, None)
            validate_settings(Settings, file.unwrap() | {"directory": path.parent}, FILE_NAME)
            audit_log.record(change, "prices.changed", str(model), before=old, after={**prices})
            write_text(path, tomlkit.dumps(file), mode=path.stat().st_mode & 0o777)
    except (ConfigurationError, OSError, ValueError) as error:
        reason = error.message if isinstance(error, ConfigurationError) else error
        raise PageError(_("Cannot change gateway.toml: %(reason)s", reason=reason), 409) from None
    return visit.redirect("/own-prices", done="changed", after=visit.field("after"))


def _meters(prices: dict[str, str]) -> Iterator[str]:
    yield from dict.fromkeys((*(_USUAL_METERS if "output" in prices else ()), *prices))


def _price_field(
    console: ConsoleContext, visit: PageRequest, meter: str, old: dict[str, str]
) -> str:
    """Returns a price that the gateway can charge, or "" for none."""
    _, price, ledger = visit.gettext, visit.field(meter), console.ledger
    if not price and meter not in {"input", "output"}:
        return ""
    if meter not in old:
        names = ledger.names.find(NameKind.METER, [meter])
        if not any(each.owner == ledger.principal for each in names):
            message = _(
                "%(meter)s: add it to gateway.toml and run `tallystick gateway names` once.",
                meter=meter,
            )
            raise PageError(message)
    if price == FREE:
        return price
    try:
        amount = (
            ledger.read_amount(f"{price} {console.settings.unit}")
            if _NUMBER.fullmatch(price)
            else 0
        )
    except InvalidArgument:
        amount = 0
    is_main = meter == ("output" if "output" in old else "input")
    if amount < (10**6 // gateway_limits.MAX_TOKENS_PER_MINOR_UNIT if is_main else 1):
        message = _(
            "%(meter)s: expected a price above 0 such as 0.15, or the word free.", meter=meter
        )
        raise PageError(message)
    return price
