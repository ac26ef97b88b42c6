"""Applies edits of `gateway.toml` and of the database's providers and server keys.

Of the settings, only routes apply without a restart, and only what changed in the file. So a
gateway that was started with other routes than its file has, as by `tallystick dev`, keeps those.
An invalid route affects only itself. A file that is invalid elsewhere changes nothing.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from tallystick import TallystickError
from tallystick_gateway.customers.key_cache import KeyCache
from tallystick_gateway.hub.acceptance import warn_of_hidden_reasoning
from tallystick_gateway.problems.errors import DatabaseUnavailable, log_bug
from tallystick_gateway.routing.catalog import Catalog
from tallystick_gateway.runtime import replicas
from tallystick_gateway.settings import FILE_NAME, Route, Settings
from tallystick_gateway.settings.price_bands import short_band_warnings
from tallystick_gateway.store import server_keys
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.providers import JoinedProvider

_LOG: Final = logging.getLogger("tallystick.gateway")
_RETRY_EVERY: Final = 10  # checks; a missing name can be registered without a change of the file


class Reloader:
    """Watches a gateway's settings file for changes."""

    def __init__(
        self,
        catalog: Catalog,
        load_members: Callable[[], Awaitable[list[JoinedProvider]]],
        database: AsyncDatabase,
        keys: KeyCache,
        on_load: Callable[[], None],
        applied: Settings | None,
        *,
        syncs_replicas: bool,
    ) -> None:
        """`applied` is what the file said when the catalog's settings were read, if that was
        earlier. `syncs_replicas` is for the one worker that exchanges the settings with the
        database.
        """
        self._catalog = catalog
        self._load_members = load_members
        self._database = database
        self._keys = keys
        self._on_load = on_load
        self._checks = 0
        self._members: list[JoinedProvider] = []
        self._providers_revision = self._server_keys_revision = self._synced_revision = -1
        self._is_stale = False
        self._syncs = syncs_replicas
        self._directory = catalog.settings.directory
        self._stamp = self._file_stamp()
        self._applied = self._at_start = applied
        self._logged_errors: dict[str, str] = {}
        self._logged_warnings: set[str] = set()

    async def start(self) -> None:
        """Loads the catalog for the first time.

        Raises:
            TallystickError: No route can run, and there is no console that could show why.
        """
        catalog = self._catalog
        catalog.checks.invalid = _errors_in(catalog.settings)
        await self._read_server_keys()
        await self._load()
        warn_of_hidden_reasoning(self._members)
        if self._applied is not None:
            await self._reload()
        else:
            with suppress(TallystickError):  # the settings came from Python
                self._applied = self._at_start = Settings.load(self._directory)
        if catalog.routes.errors and not (catalog.models or catalog.settings.console):
            raise next(iter(catalog.routes.errors.values()))
        self._log_route_errors()
        self._log_short_bands()
        await self._sync()

    def invalidate(self) -> None:
        """Makes the next check load the catalog again."""
        self._is_stale = True

    async def _load(self) -> None:
        """Loads the catalog with the providers in the database."""
        revision = self._keys.providers_revision
        self._providers_revision = -1  # so that a failure is retried
        self._is_stale = False
        self._members = await self._load_members()
        await self._catalog.load(self._catalog.settings, self._members)
        self._on_load()
        self._providers_revision = revision

    async def _read_server_keys(self) -> None:
        checks, revision = self._catalog.checks, self._keys.revision
        stored = await self._database.run(partial(server_keys.read, self._database.blocking))
        # A route that outlives its server's row loses the key, but keeps its network restriction.
        keys = dict.fromkeys(checks.server_keys, "") | stored
        if keys != checks.server_keys:
            checks.server_keys = keys
            self.invalidate()
        self._server_keys_revision = revision

    def _log_route_errors(self) -> None:
        errors = {name: str(error) for name, error in self._catalog.routes.errors.items()}
        for name, error in errors.items() - self._logged_errors.items():
            _LOG.error("The route %r is not applied: %s", name, error)
        for name in (self._logged_errors.keys() - errors.keys()) & self._catalog.models.keys():
            _LOG.info("Reloaded the route %r.", name)
        self._logged_errors = errors

    def _log_short_bands(self) -> None:
        """Warns of band thresholds that are so low that they were probably meant in thousands.

        `_logged_warnings` has the warnings of the previous call, so a reload does not repeat them.
        """
        routes = self._catalog.settings.routes
        warnings = {
            x for name in routes for x in short_band_warnings(name, routes[name].prices or ())
        }
        for warning in sorted(warnings - self._logged_warnings):
            _LOG.warning("%s", warning)
        self._logged_warnings = warnings

    async def _sync(self) -> None:
        """Gives the settings to the replicas, or in a replica fetches them."""
        database, revision = self._database.blocking, self._keys.revision
        if self._syncs and replicas.is_replica(self._directory):
            if revision != self._synced_revision:
                await self._database.run(partial(replicas.fetch, database))
        elif self._syncs and self._synced_revision < 0:
            await self._database.run(partial(replicas.publish, database, self._catalog.settings))
        self._synced_revision = revision

    async def check(self) -> None:
        """Applies what has changed in the database or the file."""
        self._checks += 1
        catalog, retries = self._catalog, self._checks % _RETRY_EVERY == 0
        try:
            await self._sync()
            if self._server_keys_revision != self._keys.revision:
                await self._read_server_keys()
            is_stale = self._is_stale or self._providers_revision != self._keys.providers_revision
            if is_stale or (retries and catalog.routes.errors):
                await self._load()
        except DatabaseUnavailable:
            pass  # already logged
        except TallystickError as error:
            if retries:
                _LOG.error("Changes in the database are not applied: %s", error)
        except Exception as error:  # noqa: BLE001 - later changes must still apply
            log_bug(error)
        stamp = self._file_stamp()
        if stamp != self._stamp or (retries and catalog.settings_error):
            self._stamp = stamp
            await self._reload()
            self._log_short_bands()
        self._log_route_errors()

    async def _reload(self) -> None:
        catalog = self._catalog
        running, before = catalog.settings, self._applied or catalog.settings
        previous = catalog.routes.running
        try:
            loaded = await asyncio.to_thread(Settings.load, self._directory)
            catalog.checks.invalid = invalid = _errors_in(loaded)
            kept = {name: before.routes[name] for name in invalid if name in before.routes}
            loaded = loaded.model_copy(update={"routes": loaded.routes | kept})
            routes = _with_changes(running.routes, before.routes, loaded.routes)
            with suppress(DatabaseUnavailable):  # then no API key is accepted either
                await self._read_server_keys()  # a new route must not start without its key
            await catalog.load(running.model_copy(update={"routes": routes}), self._members)
            self._on_load()
        except TallystickError as error:
            if error.details != catalog.settings_error:
                _LOG.error("The changes to %s are not applied: %s", FILE_NAME, error)
            catalog.settings_error = error.details
            return
        self._applied, catalog.settings_error, self._synced_revision = loaded, "", -1
        if catalog.routes.running != previous:
            _LOG.info("Reloaded the routes and prices in %s.", FILE_NAME)
        at_start = dict(self._at_start or running)
        changed = [name for name, value in loaded if name != "routes" and value != at_start[name]]
        if changed and changed != catalog.needs_restart:
            _LOG.warning("Restart the gateway to apply: %s.", ", ".join(changed))
        catalog.needs_restart = changed

    def _file_stamp(self) -> tuple[int, int, int] | None:
        try:
            status = (self._directory / FILE_NAME).stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_size, status.st_ino


def _errors_in(settings: Settings) -> dict[str, str]:
    return {name: route.error for name, route in settings.routes.items() if route.error}


def _with_changes(
    running: dict[str, Route], before: dict[str, Route], after: dict[str, Route]
) -> dict[str, Route]:
    """Returns the running model settings, updated with the differences between two versions of the
    settings file.
    """
    routes = {name: route for name, route in running.items() if name in after or name not in before}
    for name, route in after.items():
        if name in before and name in running:
            changes = {key: value for key, value in route if value != getattr(before[name], key)}
            routes[name] = Route.model_validate(dict(running[name]) | changes)
        elif route != before.get(name):
            routes[name] = route
    return routes
