"""Pauses the API keys of people who have not used single sign-on for `pause_after_days`.

The pause is computed, not stored. So it ends with a login, or with a change of the setting.
Up to 0.12.0, the default was never to pause. So under the default, an older login counts as one at
the time of the upgrade.
"""

from functools import partial
from typing import Final

from cachetools import FIFOCache

from tallystick_gateway import limits
from tallystick_gateway.customers.logins import origin_of
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import people
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.database import Database

_DAY_S: Final = 86_400
_DEFAULT_DAYS: Final = 7


def pause_after_s(settings: Settings) -> int:
    """Returns how long after a login a person's keys pause; 0 for never."""
    oidc = settings.console.oidc if settings.console else None
    if not oidc:
        return 0
    return (_DEFAULT_DAYS if oidc.pause_after_days is None else oidc.pause_after_days) * _DAY_S


def has_default_pause(settings: Settings) -> bool:
    oidc = settings.console.oidc if settings.console else None
    return oidc is not None and oidc.pause_after_days is None


def _earliest_login(database: Database, settings: Settings) -> int:
    return people.default_pause_since(database) if has_default_pause(settings) else 0


def paused_members(database: Database, settings: Settings, **equal: str) -> set[str]:
    """Returns the IDs of the paused members with this `account` or `member_id`. Blocks."""
    if not (after_s := pause_after_s(settings)):
        return set()
    bindings, since = people.bindings(database, **equal), database.now_s() - after_s
    if _earliest_login(database, settings) > since:
        return set()
    recent = {each.member_id for each in bindings if each.logged_in_at > since}
    return {each.member_id for each in bindings} - recent


class IdlePeople:
    """Answers for a worker's calls, mostly from memory."""

    def __init__(self, database: AsyncDatabase, settings: Settings) -> None:
        self._database = database
        self._settings = settings
        self._after_s = pause_after_s(settings)
        self._threads = database.new_pool("people", 1)
        self._allowed_until = FIFOCache[str, int](limits.MAX_CACHED_KEYS)  # by member ID

    async def is_paused(self, member_id: str) -> bool:
        """Raises DatabaseUnavailable if the last login cannot be read."""
        if not self._after_s:
            return False
        now = self._database.blocking.now_s()
        if now < self._allowed_until.get(member_id, 0):
            return False
        last_login = await self._database.run(partial(self._last_login, member_id), self._threads)
        # A member without a login cannot be paused sooner than if it logged in now.
        until = self._allowed_until[member_id] = (last_login or now) + self._after_s
        return now >= until

    def _last_login(self, member_id: str) -> int:
        database = self._database.blocking
        found = people.last_login(database, member_id)
        return found and max(found, _earliest_login(database, self._settings))

    @property
    def login_url(self) -> str:
        return f"{origin_of(self._settings)}/console"
