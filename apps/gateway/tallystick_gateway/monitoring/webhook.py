"""Sends entries of the audit log to the seller's webhook, in order and at least once.

It follows https://www.standardwebhooks.com. Of all replicas, only the one with the lease sends.
"""

import json
import logging
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Final

import aiohttp

from tallystick.environment import MACHINE
from tallystick_gateway import background, limits
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.settings.webhook import Webhook, read_secret
from tallystick_gateway.store import audit_log, outbox
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.audit_log import Entry
from tallystick_proto.backoff import Backoff
from tallystick_proto.transport.http_settings import http_settings

_LOG: Final = logging.getLogger("tallystick.gateway")
_PAGE_ENTRIES: Final = 100


class WebhookSender:
    """`has_lease` is whether this process was the sender at its last attempt."""

    def __init__(self, database: AsyncDatabase, settings: Webhook) -> None:
        """Raises ConfigurationError without a valid secret."""
        import standardwebhooks  # noqa: PLC0415 - most gateways have no webhook

        self.has_lease = False
        self._sign = standardwebhooks.Webhook(read_secret()).sign
        self._database = database
        self._settings = settings
        self._lease = database.blocking, MACHINE.random_bytes(16).hex()
        self._backoff = Backoff(1.0, limits.WEBHOOK_MAX_RETRY_S)

    async def run(self) -> None:
        timeout = aiohttp.ClientTimeout(total=limits.WEBHOOK_TIMEOUT_S)
        network = http_settings(str(self._settings.url))
        connector = aiohttp.TCPConnector(ssl=network.tls or True)
        async with aiohttp.ClientSession(
            connector=connector, proxy=network.proxy, timeout=timeout
        ) as session:
            await background.repeat(partial(self._send_pending, session), limits.WEBHOOK_POLL_S)

    async def close(self) -> None:
        """Lets another process take over at once."""
        with suppress(DatabaseUnavailable):
            await self._database.run(partial(outbox.update, *self._lease, held_until=0))

    async def _send_pending(self, session: aiohttp.ClientSession) -> float:
        """Returns how long to pause at least."""
        run, database = self._database.run, self._database.blocking
        with suppress(DatabaseUnavailable):  # already logged
            while (after := await self._claim()) is not None and (
                found := await run(partial(audit_log.page, database, _PAGE_ENTRIES, after=after))
            ):
                for entry in (each for each in found if self._settings.sends(each.action)):
                    if await self._claim() is None:
                        return 0.0
                    if problem := await self._post(session, entry):
                        _LOG.warning("The webhook did not take entry %d: %s", entry.number, problem)
                        return self._backoff.next_delay_s()
                    self._backoff.reset()
                    await run(partial(outbox.update, *self._lease, number=entry.number))
                await run(partial(outbox.update, *self._lease, number=found[-1].number))
        return 0.0

    async def _claim(self) -> int | None:
        after = await self._database.run(partial(outbox.claim, *self._lease))
        self.has_lease = after is not None
        return after

    async def _post(self, session: aiohttp.ClientSession, entry: Entry) -> str:
        """Returns why the delivery failed, without the URL, which can contain a secret."""
        at, now = datetime.fromtimestamp(entry.time, UTC), self._database.blocking.now_s()
        body = json.dumps({"type": entry.action, "timestamp": at.isoformat(), "data": dict(entry)})
        headers = {
            "content-type": "application/json",
            "webhook-id": entry.id,
            "webhook-timestamp": str(now),
            "webhook-signature": self._sign(entry.id, datetime.fromtimestamp(now, UTC), body),
        }
        try:
            async with session.post(
                str(self._settings.url), data=body, headers=headers, allow_redirects=False
            ) as response:
                return "" if 200 <= response.status < 300 else f"status {response.status}"
        except (aiohttp.ClientError, TimeoutError) as error:
            return type(error).__name__
