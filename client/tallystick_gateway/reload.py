"""Applies edits of `gateway.toml` to a running gateway: prices, and everything else about routes.

Only what changed in the file is applied. So a gateway that was started with other routes than its
file has, as by `tallystick dev`, keeps those. An invalid file changes nothing, and is logged.
"""

import asyncio
import logging
from typing import Final

from tallystick import TallystickError
from tallystick_gateway import limits
from tallystick_gateway.service import Service
from tallystick_gateway.settings import FILE_NAME, Route, Settings

_LOG: Final = logging.getLogger("tallystick.gateway")
_RETRY_EVERY: Final = 10  # checks; a missing name can be registered without a change of the file


class Reloader:
    """Watches the settings file of a service."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._directory = service.settings.directory
        self._stamp = self._file_stamp()
        self._problem = ""
        try:
            self._applied: Settings | None = Settings.load(self._directory)
        except TallystickError:  # the settings came from Python
            self._applied = None

    async def run(self) -> None:
        checks = 0
        while True:
            await asyncio.sleep(limits.RELOAD_EVERY_S)
            checks += 1
            stamp = self._file_stamp()
            if stamp != self._stamp or (self._problem and checks % _RETRY_EVERY == 0):
                self._stamp = stamp
                await self._reload()

    async def _reload(self) -> None:
        try:
            loaded = await asyncio.to_thread(Settings.load, self._directory)
            running, before = self._service.settings, self._applied or self._service.settings
            routes = _with_changes(running.routes, before.routes, loaded.routes)
            await self._service.configure(running.model_copy(update={"routes": routes}))
        except TallystickError as error:
            if str(error) != self._problem:
                _LOG.error("The changes to %s are not applied: %s", FILE_NAME, error)
            self._problem = str(error)
            return
        self._applied, self._problem = loaded, ""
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
    """Returns the running routes with the differences between two versions of the file."""
    routes = {name: route for name, route in running.items() if name in after or name not in before}
    for name, route in after.items():
        if name in before and name in running:
            changes = {key: value for key, value in route if value != getattr(before[name], key)}
            routes[name] = Route.model_validate(dict(running[name]) | changes)
        elif route != before.get(name):
            routes[name] = route
    return routes
