"""`/health`, `/ready` and `/ready/gateway`. They are public, so they name no model or server."""

import asyncio
import logging
from typing import Final

from tallystick_gateway.apis.json_codec import Json, dumps
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.billing.ledger_health import LedgerHealth
from tallystick_gateway.isolation.budgets import WorkerBudgets
from tallystick_gateway.monitoring.server_checks import ServerChecks
from tallystick_gateway.store.async_database import AsyncDatabase

_LOG: Final = logging.getLogger("tallystick.gateway")


class StatusApi:
    def __init__(
        self,
        servers: ServerChecks,
        ledger: LedgerHealth,
        journal: Journal,
        database: AsyncDatabase,
        budgets: WorkerBudgets,
    ) -> None:
        self._servers = servers
        self._ledger = ledger
        self._journal = journal
        self._database = database
        self._budgets = budgets
        self._latest: dict[str, Json] = {}  # by path

    async def health(self, exchange: Exchange) -> None:
        servers = await self._check_servers()
        load = "overloaded" if self._budgets.is_overloaded else "ok"
        await self._send(exchange, self._own_state() | {"load": load, "upstreams": servers})

    async def ready(self, exchange: Exchange) -> None:
        body, servers = await asyncio.gather(self._check_readiness(), self._check_servers())
        await self._send(exchange, body | {"upstreams": servers})

    async def gateway_ready(self, exchange: Exchange) -> None:
        """Ignores the model servers: replicas share them, so all would leave a balancer at once."""
        await self._send(exchange, await self._check_readiness())

    async def _check_readiness(self) -> Json:
        """Unlike `health`, this asks the ledger, so it notices an outage without any calls. It
        ignores overload, because taking a busy gateway out of rotation would overload the others.
        """
        has_quorum = await self._ledger.has_quorum()
        return self._own_state() | ({} if has_quorum else {"ledger": "away"})

    async def _check_servers(self) -> str:
        servers = await self._servers.probe()
        down = sum(not is_up for is_up in servers.values())
        return "down" if 0 < down == len(servers) else "degraded" if down else "ok"

    def _own_state(self) -> Json:
        return {
            "ledger": "away" if self._ledger.is_unreachable else "ok",
            "journal": "ok" if self._journal.is_writable() else "full",
            "database": self._database_state(),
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
