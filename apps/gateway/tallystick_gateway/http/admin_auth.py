"""Checks the token of a request to the admin API."""

import asyncio
import hmac
import logging
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.api_keys import hash_of
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.isolation.fairness import RateLimit
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.store.admin_tokens import (
    ENVIRONMENT_TOKEN,
    AdminScope,
    AdminToken,
    AdminTokens,
)
from tallystick_gateway.store.async_database import AsyncDatabase

_LOG: Final = logging.getLogger("tallystick.gateway")


class AdminAuthenticator:
    """`own_token` is the environment's, or empty."""

    def __init__(self, database: AsyncDatabase, own_token: str) -> None:
        self._database = database
        self._thread = database.new_pool("admin", 1)
        self._own_hash = own_token and hash_of(own_token)
        self._next_read: asyncio.Task[dict[str, AdminToken]] | None = None
        self._logged = RateLimit(limits.MAX_LOGGED_REFUSALS_PER_MINUTE)
        self._refusals = 0

    async def authorize(self, exchange: Exchange, scope: AdminScope | None) -> AdminToken:
        """Returns the request's token. Raises ApiError unless it is valid and has the scope."""
        scheme, _, secret = exchange.headers.get("authorization", "").partition(" ")
        hashed = hash_of(secret.strip() if scheme.lower() == "bearer" else "")
        if hmac.compare_digest(hashed, self._own_hash):
            return ENVIRONMENT_TOKEN
        self._next_read = self._next_read or asyncio.create_task(self._read_tokens())
        tokens = await asyncio.shield(self._next_read)
        token = tokens.get(hashed)
        if not (tokens or self._own_hash):
            raise ApiError(404, "unknown_url", "The admin API is off, because it has no token.")
        if token is None or token.revoked_at:
            error = ApiError(401, "invalid_admin_token", "This admin token is not valid.")
        elif scope and not token.allows(scope):
            error = ApiError(403, "insufficient_scope", f"This token lacks the scope {scope}.")
        else:
            return token
        self._refusals += 1
        if not self._logged.wait_s(None):
            self._logged.add(None)
            _LOG.warning(
                "Refused the admin request %a from %s with the token %s: %s. Refusals so far: %d",
                f"{exchange.scope['method']} {exchange.scope['path']}"[:100],
                (exchange.scope.get("client") or ["?"])[0],
                token.name if token else "(unknown)",
                error.code,
                self._refusals,
            )
        raise error

    async def _read_tokens(self) -> dict[str, AdminToken]:
        """Reads once for all requests that arrive meanwhile, so that strangers cannot flood the
        database, and no request sees a token as it was before the request arrived.
        """
        await asyncio.sleep(limits.ADMIN_TOKEN_BATCH_S)
        self._next_read = None
        return await self._database.run(AdminTokens(self._database.blocking).all, self._thread)
