"""Applies edits of `gateway.toml` and of the hub's providers to a running gateway.

Of the settings, only routes apply without a restart, and only what changed in the file. So a
gateway that was started with other routes than its file has, as by `tallystick dev`, keeps those.
An invalid file changes nothing, and is logged.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from tallystick import TallystickError
from tallystick_gateway.customers.key_cache import KeyCache
from tallystick_gateway.errors import DatabaseUnavailable, log_bug
from tallystick_gateway.hub.acceptance import warn_of_hidden_reasoning
from tallystick_gateway.routing.catalog import Catalog
from tallystick_gateway.runtime import replicas
from tallystick_gateway.settings import FILE_NAME, Route, Settings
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
        self._providers_revision = self._synced_revision = -1
        self._syncs = syncs_replicas
        self._directory = catalog.settings.directory
        self._stamp = self._file_stamp()
        self._problem = ""
        self._applied = applied

    async def start(self) -> None:
        """Loads the catalog for the first time."""
        await self._load()
        warn_of_hidden_reasoning(self._members)
        if self._applied is not None:
            await self._reload()
        else:
            with suppress(TallystickError):  # the settings came from Python
                self._applied = Settings.load(self._directory)
        await self._sync()

    async def _load(self) -> None:
        """Loads the catalog with the providers in the database."""
        revision = self._keys.providers_revision
        self._members = await self._load_members()
        await self._catalog.load(self._catalog.settings, self._members)
        self._on_load()
        self._providers_revision = revision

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
        try:
            await self._sync()
            if self._providers_revision != self._keys.providers_revision:
                await self._load()
        except DatabaseUnavailable:
            pass  # already logged
        except TallystickError as error:
            if self._checks % _RETRY_EVERY == 0:
                _LOG.error("Changes in the database are not applied: %s", error)
        except Exception as error:  # noqa: BLE001 - later changes must still apply
            log_bug(error)
        stamp = self._file_stamp()
        if stamp != self._stamp or (self._problem and self._checks % _RETRY_EVERY == 0):
            self._stamp = stamp
            await self._reload()

    async def _reload(self) -> None:
        try:
            loaded = await asyncio.to_thread(Settings.load, self._directory)
            running, before = self._catalog.settings, self._applied or self._catalog.settings
            routes = _with_changes(running.routes, before.routes, loaded.routes)
            changed = running.model_copy(update={"routes": routes})
            await self._catalog.load(changed, self._members)
            self._on_load()
        except TallystickError as error:
            if str(error) != self._problem:
                _LOG.error("The changes to %s are not applied: %s", FILE_NAME, error)
            self._problem = str(error)
            return
        self._applied, self._problem, self._synced_revision = loaded, "", -1
        if routes != running.routes:
            _LOG.info("Reloaded the routes and prices in %s.", FILE_NAME)
        others = [name for name, value in loaded if value != getattr(before, name)]
        if others := [name for name in others if name != "routes"]:
            _LOG.warning("Restart the gateway to apply: %s.", ", ".join(others))

    def _file_stamp(self) -> tuple[int, int, int] | None:
        try:
            status = (self._directory / FILE_NAME).stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_size, status.st_ino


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
