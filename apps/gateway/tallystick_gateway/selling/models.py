"""Adds, prices, pauses and removes the seller's own models.

Everything here blocks, and raises `Rejected` for bad input.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick import Client, InvalidArgument, NameKind
from tallystick.reading.price_comparison import WITHDRAWN
from tallystick.statements.commission import FEE_MODEL
from tallystick.texts.name_validation import composed, require_distinct, require_name_size
from tallystick_gateway import limits
from tallystick_gateway.facts.costs import rate_of, read_rates
from tallystick_gateway.problems.errors import Conflict, Rejected
from tallystick_gateway.selling import servers
from tallystick_gateway.selling.settings_file import editing, saved_settings, valid_route
from tallystick_gateway.settings import FREE, Settings
from tallystick_gateway.settings.price_bands import by_band, check_names, has_bands, split_name
from tallystick_gateway.settings.routes import DefaultOutput
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.providers import ProviderStore

Prices = Mapping[str, str]  # per million tokens by meter, as in the settings
PRICE_NUMBER: Final = re.compile(r"[0-9]{1,9}(\.[0-9]{1,20})?")


@dataclass(frozen=True, slots=True)
class NewModel:
    """`name` is for customers, and `served_as` for the server. Embeddings have no `max_output`."""

    name: str
    served_as: str
    max_output: int
    prices: Prices
    image_tokens: int = 0
    max_input: int | None = None
    listed_as: str | None = None
    default_output: DefaultOutput | None = None


class OwnModels:
    """`settings` are those that the gateway has started with."""

    def __init__(self, ledger: Client, database: Database, settings: Settings) -> None:
        self._ledger = ledger
        self._database = database
        self._settings = settings

    def add(self, address: str, models: Sequence[NewModel]) -> None:
        """Sells models of a server: all of them or none."""
        with editing(self._database) as edit:
            server = servers.get(self._database, address).base_route
            shared = self._sold_by_providers(edit.settings)
            for model in models:
                name, served_as = _clean_name(model.name), model.served_as
                if name in shared:
                    raise Conflict(
                        "A provider sells %(model)s, and its route would also set that provider's "
                        "limits. Choose another name, or add your server in gateway.toml.",
                        model=name,
                    )
                if name in edit.document.get("routes", {}):
                    raise Conflict("You already sell %(model)s. Choose another name.", model=name)
                if not (served_as and served_as.isprintable()):
                    raise Rejected("Invalid model name: %(reason)s", reason=ascii(served_as))
                prices = self.clean_prices(model.prices, has_output=model.max_output > 0)
                fields = {
                    "model": None if served_as == name else served_as,
                    "max_output": model.max_output,
                    "default_output": model.default_output,
                    "prices": prices,
                    "image_tokens": model.image_tokens,
                    "max_input": model.max_input,
                    "listed_as": model.listed_as,
                }
                edit.add(name, server.model_copy(update=fields))
                audit_log.record(edit.change, "model.added", name, server=address, prices=prices)

    def set_prices(self, model: str, seen: str, typed: Prices, *, is_confirmed: bool) -> bool:
        """Replaces a model's prices, or returns False if the change is large and not confirmed.

        `seen` is the `version_of` the prices that the seller has edited.
        """
        route = valid_route(saved_settings(self._database.directory), model)
        if (old := route.prices) is None:
            raise Rejected("This model has no prices in the gateway's settings.")
        new = self.clean_prices(typed, has_output=route.max_output > 0)
        for meter in by_band(new)[0].keys() - old.keys():
            self._require_usable_meter(meter)
        with editing(self._database) as edit:
            if seen != version_of(old) or valid_route(edit.settings, model).prices != old:
                raise Conflict("These prices have changed meanwhile. Check them again.")
            if is_large_change(old, new) and not is_confirmed:
                return False
            table = edit.table(model)
            table.pop("prices_confirmed", None)
            table["prices"].update(new)
            for meter in old.keys() - new.keys():
                del table["prices"][meter]
            audit_log.record(edit.change, "prices.changed", model, before=old, after=new)
        return True

    def set_limits(self, model: str, values: Mapping[str, int | str | None]) -> None:
        """Changes limits such as `max_input`. None restores a setting's default."""
        with editing(self._database) as edit:
            table = edit.table(model)
            for name, value in values.items():
                if value is None:
                    table.pop(name, None)
                else:
                    table[name] = value
            audit_log.record(edit.change, "model.changed", model, after=dict(values))

    def pause(self, model: str) -> None:
        with editing(self._database) as edit:
            edit.table(model)["paused"] = True
            audit_log.record(edit.change, "model.paused", model)

    def resume(self, model: str) -> None:
        with editing(self._database) as edit:
            edit.table(model).pop("paused", None)
            audit_log.record(edit.change, "model.resumed", model)

    def remove(self, model: str) -> None:
        """Other providers keep selling the model, under the same rules."""
        with editing(self._database) as edit:
            if model not in edit.settings.routes:
                raise Conflict("The gateway's settings no longer have this model.")
            has_server = model in dict(edit.settings.upstreams)
            servers.keep(edit, model)
            if has_server and model in self._sold_by_providers(edit.settings):
                edit.remove_own_servers(model)
            else:
                del edit.document["routes"][model]
            audit_log.record(edit.change, "model.removed", model)

    def _sold_by_providers(self, settings: Settings) -> set[str]:
        joined = (each.file for each in ProviderStore(self._database).all() if not each.is_removed)
        listed = {
            x for x, route in settings.upstreams if route.provider not in {None, settings.name}
        }
        return listed | {model for file in joined for model in file.routes}

    def clean_prices(self, typed: Prices, *, has_output: bool) -> dict[str, str]:
        """Returns the prices that were entered, if the gateway can charge them."""
        prices = dict.fromkeys(("input", "output") if has_output else ("input",), "")
        prices |= {meter: text for meter, text in typed.items() if text}
        main = "output" if "output" in prices else "input"
        for meter, text in prices.items():
            is_main = split_name(meter)[0] == main
            lowest = 10**6 // limits.MAX_TOKENS_PER_MINOR_UNIT if is_main else 1
            if text != FREE and self.minor_units(text) < lowest:
                raise Rejected(
                    "%(meter)s: expected a price above 0 such as 0.15, or the word free.",
                    meter,
                    meter=meter,
                )
        try:
            check_names(prices)
        except ValueError as error:
            raise Rejected("Invalid prices: %(reason)s", reason=f"the model {error}.") from None
        if has_bands(prices) and self._settings.publish_prices is False:
            raise Rejected(
                "Prices for long prompts need a rate card, but gateway.toml has publish_prices = "
                "false. Limit the prompt instead, or remove that setting and restart."
            )
        return prices

    def minor_units(self, price: str) -> int:
        """Converts a price such as "0.15" to minor units of the gateway's unit, or 0 if invalid."""
        if not PRICE_NUMBER.fullmatch(price):
            return 0
        try:
            return self._ledger.read_amount(f"{price} {self._settings.unit}")
        except InvalidArgument:
            return 0

    def _require_usable_meter(self, meter: str) -> None:
        if self._settings.register_key is None:
            names = self._ledger.names.find(NameKind.METER, [meter])
            if all(each.owner != self._ledger.principal for each in names):
                raise Rejected(
                    "%(meter)s: add it to gateway.toml and run `tallystick gateway names` once.",
                    meter=meter,
                )


def version_of(prices: Prices) -> str:
    return ",".join(f"{meter}={price}" for meter, price in prices.items())


def is_large_change(old: Prices, new: Prices) -> bool:
    """Whether any price more than doubles or halves. A new discount, as for the cache, does not."""
    factor = limits.MAX_UNCONFIRMED_PRICE_FACTOR
    for above in by_band({**old, **new}):
        old_rates, new_rates = read_rates(old, above + 1), read_rates(new, above + 1)
        for meter in {*old_rates, *new_rates}:
            before, after = rate_of(old_rates, meter), rate_of(new_rates, meter)
            if after > before * factor or (meter in old_rates and after * factor < before):
                return True
    return False


def _clean_name(text: str) -> str:
    try:
        name = require_distinct(composed(require_name_size(text)))
    except InvalidArgument as error:
        raise Rejected("Invalid model name: %(reason)s", reason=error.message) from None
    if name in {FEE_MODEL, WITHDRAWN}:
        raise Rejected("The name %(model)s is reserved. Choose another name.", model=name)
    return name
