"""The problems that only calls can show. Any worker may find or end one, and the database keeps
them for the other workers, and across restarts and restores.
"""

import asyncio
import hashlib
from contextlib import suppress
from functools import partial

from tallystick_gateway import limits
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.routing.catalog import Upstream
from tallystick_gateway.store import status
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.directory import replica_id


class Findings:
    """One worker's copy of the findings. `has_changed` is set whenever the copy changes."""

    def __init__(self, database: AsyncDatabase) -> None:
        self.has_changed = asyncio.Event()
        self._database = database
        # With SQLite there is one replica, even if its host name changes.
        blocking = database.blocking
        self._replica = replica_id(blocking.directory) if blocking.is_remote else ""
        self._problems: dict[str, Problem] = {}
        self._unwritten: dict[str, Problem | None] = {}
        # By finding, how many calls this worker had seen when it last confirmed or first read it.
        self._confirmed_at: dict[str, int] = {}

    def server_key(self, upstream: Upstream) -> str:
        """Each replica judges a server itself, because its network and secrets are its own."""
        return _key(self._replica, upstream.model, upstream.id)

    def failures_key(self, upstream: Upstream, index: int) -> str:
        return _key(self._replica, index, upstream.model, upstream.id)

    def cost_key(self, upstream: Upstream) -> str:
        """New prices end the finding."""
        return _key(upstream.model, upstream.id, sorted((upstream.route.prices or {}).items()))

    def cap_key(self, upstream: Upstream) -> str:
        """A new default cap ends the finding."""
        route = upstream.route
        return _key(upstream.model, upstream.id, route.base_cap, route.default_cap)

    def offer_key(self, kind: ProblemKind, upstream: Upstream) -> str:
        return _key(kind.name, upstream.model, upstream.provider.name)

    def worker_key(self, kind: ProblemKind, index: int) -> str:
        return _key(kind.name, self._replica, index)

    def get(self, key: str) -> Problem | None:
        return self._problems.get(key)

    def put(self, key: str, problem: Problem | None) -> None:
        """Records a finding. None ends it."""
        if problem != self._problems.get(key):
            self._unwritten[key] = problem
            self._update(self._problems)

    def judge(self, key: str, problem: Problem | None, calls: int) -> None:
        """Only new calls change a finding, so neither a restart nor an idle worker does."""
        if problem is not None:
            if self._confirmed_at.get(key) != calls:
                self._confirmed_at[key] = calls
                self.put(key, problem)
        elif self.get(key) is None:
            self._confirmed_at.pop(key, None)
        elif calls >= self._confirmed_at.setdefault(key, calls) + limits.FINDING_CALLS:
            self.put(key, None)

    async def sync(self) -> None:
        """Stores this worker's changes, and reads those of the others."""
        run, database = self._database.run, self._database.blocking
        with suppress(DatabaseUnavailable):  # the poll reports an outage
            for key, problem in [*self._unwritten.items()]:
                await run(partial(status.write_finding, database, key, problem))
                if self._unwritten[key] is problem:
                    del self._unwritten[key]
            self._update(await run(partial(status.read_findings, database)))

    def _update(self, stored: dict[str, Problem]) -> None:
        problems = {key: each for key, each in (stored | self._unwritten).items() if each}
        if problems != self._problems:
            self._problems = problems
            self.has_changed.set()


def _key(*parts: object) -> str:
    return hashlib.sha256(ascii(parts).encode()).hexdigest()[:32]
