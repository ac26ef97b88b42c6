"""`/health` and `/ready`. Both are public, so their bodies name no model or server."""

import asyncio
import logging
from typing import Final

from tallystick_gateway.apis.json_codec import Json, dumps
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.billing.ledger_health import LedgerHealth
from tallystick_gateway.isolation.budgets import WorkerBudgets
from tallystick_gateway.routing.catalog import Catalog
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.upstreams.client import Upstreams

_LOG: Final = logging.getLogger("tallystick.gateway")


class StatusApi:
    def __init__(
        self,
        catalog: Catalog,
        upstreams: Upstreams,
        ledger: LedgerHealth,
        journal: Journal,
        database: AsyncDatabase,
        budgets: WorkerBudgets,
    ) -> None:
        self._catalog = catalog
        self._upstreams = upstreams
        self._ledger = ledger
        self._journal = journal
        self._database = database
        self._budgets = budgets
        self._latest: dict[str, Json] = {}  # by path

    async def health(self, exchange: Exchange) -> None:
        await self._send(exchange, await self._check())

    async def ready(self, exchange: Exchange) -> None:
        """Unlike `health`, this asks the ledger, so it notices an outage without any calls. It
        ignores overload, because taking a busy gateway out of rotation would overload the others.
        """
        has_quorum, body = await asyncio.gather(self._ledger.has_quorum(), self._check())
        del body["load"]
        await self._send(exchange, body if has_quorum else body | {"ledger": "away"})

    async def _check(self) -> Json:
        servers = await self._upstreams.check(each.route for each in self._catalog.upstreams)
        down = sum(not server.is_up for server in servers.values())
        return {
            "ledger": "away" if self._ledger.is_unreachable else "ok",
            "journal": "ok" if self._journal.is_writable() else "full",
            "database": self._database_state(),
            "load": "overloaded" if self._budgets.is_overloaded else "ok",
            "upstreams": "down" if 0 < down == len(servers) else "degraded" if down else "ok",
        }

    def _database_state(self) -> str:
        if self._database.blocking.is_incompatible:
            return "incompatible"
        if self._database.is_unreachable:
            return "away"
        return "read_only" if self._database.is_read_only else "ok"

    async def _send(self, exchange: Exchange, body: Json) -> None:
        path, code = exchange.scope["path"], 200 if {*body.values()} <= {"ok", "degraded"} else 503
        if code >= 500 and body != self._latest.get(path):  # probes repeat every few seconds
            _LOG.warning("%r failed with %d: %s", path, code, body)
        self._latest[path] = body
        await exchange.responder.json(code, dumps(body))
