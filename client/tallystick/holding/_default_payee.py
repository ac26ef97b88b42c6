"""Recognizes a hold that is placed without `payee=`, but whose payee is the client's own signer."""

import asyncio
import math
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from cachetools import FIFOCache

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.errors import AccessDenied, ConfigurationError, TallystickError
from tallystick.keys.keyfile import Signer
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.ids import AccountId, PrincipalId
from tallystick_ledger.state_rows import AccountRow


class DefaultPayee:
    """Caches which accounts belong to the client's signers."""

    def __init__(
        self,
        connection: Connection,
        read_account: Callable[..., Coroutine[Any, Any, AccountRow | None]],
    ) -> None:
        self._read_account = read_account
        self._connection = connection
        self._is_own = FIFOCache[tuple[PrincipalId, AccountId], bool](limits.MAX_PAYEE_ACCOUNTS)
        self._denied_until_s = -math.inf  # in event loop time

    @property
    def _default(self) -> Signer | None:
        try:
            return self._connection.signers.default
        except ConfigurationError:
            return None

    async def find(self, payer: Signer | None, account: AccountId, time: TimeLeft) -> Signer | None:
        """Returns the default signer if another principal places this hold for it."""
        default = self._default
        if default is None or not isinstance(payer, Signer) or payer.principal == default.principal:
            return None
        now_s = asyncio.get_running_loop().time()
        if now_s < self._denied_until_s and (default.principal, account) not in self._is_own:
            return None
        timeout_s = limits.QUOTAS_DEADLINE_S
        if time.left_s is not None:
            timeout_s = min(timeout_s, time.left_s / 2)
        try:
            return default if await self._owns(default, account, timeout_s) else None
        except AccessDenied:
            self._denied_until_s = now_s + limits.QUOTAS_UNREADABLE_S
        except TallystickError:
            pass  # placing the hold reports an outage
        return None

    async def to_capture(self, placer: Signer | None, account: AccountId) -> Signer | None:
        """Returns the default signer, or else the one that placed a hold, if it owns `account`.

        Raises:
            ConnectionFailed: The account's owner is unknown, so nobody may capture the hold.
        """
        for signer in (self._default, placer):
            with suppress(AccessDenied):
                if isinstance(signer, Signer) and await self._owns(signer, account, None):
                    return signer
        return None

    async def _owns(self, signer: Signer, account: AccountId, timeout_s: float | None) -> bool:
        key = signer.principal, account
        if key not in self._is_own:
            read = partial(self._read_account, account, signer=signer, deadline_s=timeout_s)
            row = await self._connection.shared_read(("account", account), read, signer, timeout_s)
            self._is_own[key] = row is not None and row.owner == signer.principal
        return self._is_own[key]
