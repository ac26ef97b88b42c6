"""Collects the requests that were refused or have failed, and stores them for the console.

A message is kept only if the gateway wrote it without any part of the request or of the server's
response, because both can contain a prompt.
"""

from contextlib import suppress
from functools import partial
from typing import Final

from tallystick.environment import MACHINE
from tallystick_gateway import limits
from tallystick_gateway.isolation.fairness import RateLimit
from tallystick_gateway.problems.errors import ApiError, DatabaseUnavailable, UpstreamError
from tallystick_gateway.routing.plan import Caller, Plan
from tallystick_gateway.store import failed_requests
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.failed_requests import FailedRequest

_OWN_STATUSES: Final = frozenset({401, 402, 403, 429})
_OWN_CODES: Final = frozenset({"max_call_cost_exceeded", "no_matching_provider"})
_KNOWN_CODES: Final = frozenset({"context_length_exceeded", "rate_limit_exceeded"})
_MAX_MESSAGE: Final = 500


class FailureLog:
    def __init__(self, database: AsyncDatabase, *, is_enabled: bool) -> None:
        self._database = database
        self._is_enabled = is_enabled
        self._rate = RateLimit(limits.MAX_FAILURES_EACH_MINUTE)
        self._unwritten: list[FailedRequest] = []

    def add(self, error: ApiError, caller: Caller | None, plan: Plan | None, hold: str = "") -> str:
        """Notes a failure, and returns its request id. `hold` is set if an upstream was called."""
        request_id, key = hold or MACHINE.random_bytes(16).hex(), caller and caller.key
        account = key.account if key else ""
        has_room = len(self._unwritten) < limits.MAX_CACHE_ENTRIES and not self._rate.wait_s(
            account
        )
        if self._is_enabled and has_room:
            self._rate.add(account)
            is_own = error.status in _OWN_STATUSES or error.code in _OWN_CODES
            is_safe = error.status >= 500 or (is_own and not isinstance(error, UpstreamError))
            is_quoted = isinstance(error, UpstreamError) and error.status < 500
            self._unwritten.append(
                FailedRequest(
                    request_id,
                    self._database.blocking.now_ns(),
                    account,
                    key.tag if key else "",
                    plan.request.model if plan else error.model,
                    plan.upstream.provider.payee.account.hex() if plan and hold else "",
                    error.status,
                    error.code
                    if not is_quoted or error.code in _KNOWN_CODES
                    else "upstream_refused",
                    error.message[:_MAX_MESSAGE] if is_safe else "",
                )
            )
        return request_id

    async def write_batch(self) -> None:
        failures, self._unwritten = self._unwritten, []
        if failures:
            with suppress(DatabaseUnavailable):  # the poll reports an outage
                await self._database.run(
                    partial(failed_requests.add, self._database.blocking, failures)
                )
