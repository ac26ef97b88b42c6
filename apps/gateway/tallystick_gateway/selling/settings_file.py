"""Edits the routes in `gateway.toml`, which stays their only source, and keeps its comments."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import tomlkit
from tomlkit.exceptions import TOMLKitError
from tomlkit.items import InlineTable

from tallystick.texts.text_files import locked, read_text, write_text
from tallystick_gateway.problems.errors import ConfigurationError, Conflict, Rejected
from tallystick_gateway.settings import FILE_NAME, Route, Settings
from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.directory import is_replica

Table = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Edit:
    """The file as a `document` to change, and as the `settings` that it had before."""

    document: Table
    settings: Settings
    change: WriteTransaction

    def table(self, model: str) -> Table:
        """Returns a valid route's table."""
        valid_route(self.settings, model)
        table: Table = self.document["routes"][model]
        return table

    def tables_at(self, address: str) -> list[Table]:
        """Returns the seller's routes, and entries of `upstreams`, that use a server."""
        routes = _tables_in([*self.document.get("routes", {}).values()])
        tables = [each for route in routes for each in self._own_tables(route)]
        return [each for each in tables if str(each.get("upstream")).rstrip("/") == address]

    def remove_own_servers(self, model: str) -> None:
        """Leaves a route with only its rules for other providers, and with their servers."""
        route = self.table(model)
        for table in self._own_tables(route):
            if table is not route:
                route["upstreams"].remove(table)
                continue
            for name in ("upstream", "secret_variable", "prices", "prices_confirmed", "listed_as"):
                route.pop(name, None)
        if not route.get("upstreams"):
            route.pop("upstreams", None)
            route.setdefault("order", "price")  # a route needs a server or a rule

    def _own_tables(self, route: Table) -> list[Table]:
        own = self.settings.name
        tables = route, *_tables_in(route.get("upstreams"))
        return [each for each in tables if each.get("provider", route.get("provider", own)) == own]

    def add(self, model: str, route: Route) -> None:
        routes = self.document.setdefault("routes", tomlkit.table(is_super_table=True))
        table = route.model_dump(mode="json", exclude_defaults=True) | {
            "prices": _inline(route.prices or {})
        }
        routes[model] = _inline(table) if isinstance(routes, InlineTable) else table


def saved_settings(directory: Path) -> Settings:
    try:
        return Settings.load(directory)
    except ConfigurationError as error:
        raise Conflict("Cannot read gateway.toml: %(reason)s", reason=error.message) from None


def valid_route(settings: Settings, model: str) -> Route:
    route = settings.routes.get(model)
    if route is None:
        raise Conflict("The gateway's settings no longer have this model.")
    if route.error:
        raise Conflict("Cannot read gateway.toml: %(reason)s", reason=route.error)
    return route


@contextmanager
def editing(database: Database) -> Iterator[Edit]:
    """Saves the changes to the file and to the database together. It blocks.

    Raises:
        Conflict: The file is invalid, read-only or a replica's copy.
    """
    path = database.directory / FILE_NAME
    original, is_written = "", False
    try:
        with locked(path):
            try:
                with database.change() as change:
                    original = read_text(path)
                    document = tomlkit.parse(original)
                    yield Edit(document, saved_settings(path.parent), change)
                    if (text := document.as_string()) != original:
                        _require_valid(path, text, document.unwrap())
                        _write(path, text)
                        is_written = True
            except BaseException:
                if is_written:  # the commit has failed
                    _write(path, original)
                raise
    except Rejected:
        raise
    except (ConfigurationError, OSError, TOMLKitError) as error:
        reason = error.message if isinstance(error, ConfigurationError) else error
        raise Conflict("Cannot change gateway.toml: %(reason)s", reason=reason) from None


def _require_valid(path: Path, text: str, intended: Table) -> None:
    if is_replica(path.parent):
        raise Conflict("This replica cannot change models. Use the first gateway.")
    content = tomlkit.parse(text).unwrap()
    if {"routes": {}} | content != {"routes": {}} | intended:  # as can happen with dotted keys
        raise ConfigurationError("Write each route as a table: [routes.NAME].")
    Settings.from_file_content(path, content)


def _write(path: Path, text: str) -> None:
    write_text(path, text, mode=path.stat().st_mode & 0o777)


def _tables_in(values: object) -> list[Table]:
    return [each for each in values if isinstance(each, dict)] if isinstance(values, list) else []


def _inline(values: Table) -> InlineTable:
    table = tomlkit.inline_table()
    table.update(values)
    return table
