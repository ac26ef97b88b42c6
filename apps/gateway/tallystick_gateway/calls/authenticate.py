"""Stage 1: identifies the caller, from nothing but the request's headers.

A key that acts for its team's members is exchanged for the named member once the body is decoded.
"""

from collections.abc import Callable, Mapping

from tallystick_gateway.api_keys import PREFIX, ApiKey, hash_of
from tallystick_gateway.billing.payer import ANONYMOUS
from tallystick_gateway.calls.x402 import PAYMENT_HEADER, claimed_principal
from tallystick_gateway.customers.acting import narrow
from tallystick_gateway.customers.idle_people import IdlePeople
from tallystick_gateway.customers.key_cache import KeyCache
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.routing.plan import Caller


class Authenticator:
    """Its methods raise DatabaseUnavailable if an API key cannot be checked."""

    def __init__(
        self, keys: KeyCache, idle: IdlePeople, now_ns: Callable[[], int], *, accepts_x402: bool
    ) -> None:
        self._keys = keys
        self._idle = idle
        self._now_ns = now_ns
        self._accepts_x402 = accepts_x402

    async def authenticate(self, headers: Mapping[str, str]) -> Caller:
        """Returns the caller. Does not verify an x402 payment.

        Raises:
            ApiError: There is no valid API key, and x402 is off or not asked for.
        """
        scheme, _, bearer = headers.get("authorization", "").partition(" ")
        keys = [bearer.strip() if scheme.lower() == "bearer" else scheme, headers.get("x-api-key")]
        if self._accepts_x402 and PAYMENT_HEADER in headers:
            return Caller("", ANONYMOUS)
        for key in filter(None, keys):
            if key.startswith(PREFIX) and (caller := await self.find(hash_of(key))):
                return caller
        principal = claimed_principal(keys[0] or keys[1] or "")
        if not self._accepts_x402 or principal is None:
            raise refusals.unauthorized()
        return Caller("", principal)

    async def find(self, key_hash: str) -> Caller | None:
        """Returns the caller with this API key, or None. Raises ApiError if it can say more."""
        found = await self._keys.find(key_hash)
        if found is None:
            if await self._keys.is_of_closed_customer(key_hash):
                raise ApiError(401, "invalid_api_key", "The seller has closed your account.")
            return None
        key, payer = found
        if not key.is_valid_at(self._now_ns()):
            raise ApiError(401, "invalid_api_key", "This API key has expired.")
        if key.is_paused:
            raise refusals.forbidden("customer_paused", "The seller has paused your account.")
        await self._require_recent_login(key)
        return Caller(key.name, payer.principal, payer, key)

    async def act_for(self, front_end: ApiKey, identity: str) -> Caller:
        """Returns the member that a front end's request names, within the terms of both keys.

        Raises:
            ApiError: The key's team has no such member, or the member is expired or paused.
        """
        found = await self._keys.find_of_member(front_end.account, identity)
        if found is None or found[0].acts_for:  # a front end has no budget
            message = (
                f"{identity!r} is not a member that this key can act for. Ask the team's lead."
            )
            raise refusals.forbidden("unknown_member", message)
        key, payer = found
        if not key.is_valid_at(self._now_ns()):
            raise refusals.forbidden("member_expired", f"The member {identity!r} has expired.")
        await self._require_recent_login(key)
        return Caller(key.name, payer.principal, payer, narrow(key, front_end), front_end=front_end)

    async def _require_recent_login(self, key: ApiKey) -> None:
        if await self._idle.is_paused(key.member_id):
            raise refusals.forbidden(
                "login_required",
                "This member is paused, because its last login is too old. To resume its API keys, "
                f"log in to the team with single sign-on at {self._idle.login_url}",
            )
