"""Recognizes a hold that is placed without `payee=`, but whose payee is the client's own signer."""

import asyncio
import math
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from cachetools import FIFOCache

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.errors import AccessDenied, ConfigurationError, TallystickError
from tallystick.keys.keyfile import Signer
from tallystick.transport.retry import TimeLeft
from tallystick_ledger.ids import AccountId
from tallystick_ledger.state_rows import AccountRow


class DefaultPayee:
    """Caches which accounts belong to the default signer."""

    def __init__(
        self,
        connection: Connection,
        read_account: Callable[..., Coroutine[Any, Any, AccountRow | None]],
    ) -> None:
        self._read_account = read_account
        self._connection = connection
        self._is_own = FIFOCache[AccountId, bool](limits.MAX_PAYEE_ACCOUNTS)
        self._denied_until_s = -math.inf  # in event loop time

    async def find(self, payer: Signer | None, account: AccountId, time: TimeLeft) -> Signer | None:
        """Returns the default signer if another principal places this hold for it."""
        try:
            default = self._connection.signers.default
        except ConfigurationError:
            return None
        if not isinstance(payer, Signer) or payer.principal == default.principal:
            return None
        return default if await self._owns(default, account, time) else None

    async def _owns(self, signer: Signer, account: AccountId, time: TimeLeft) -> bool:
        if account in self._is_own:
            return self._is_own[account]
        now_s = asyncio.get_running_loop().time()
        if now_s < self._denied_until_s:
            return False
        timeout_s = limits.QUOTAS_DEADLINE_S
        if time.left_s is not None:
            timeout_s = min(timeout_s, time.left_s / 2)
        read = partial(self._read_account, account, signer=signer, deadline_s=timeout_s)
        try:
            row = await self._connection.shared_read(("account", account), read, signer, timeout_s)
        except AccessDenied:
            self._denied_until_s = now_s + limits.QUOTAS_UNREADABLE_S
            return False
        except TallystickError:  # placing the hold reports an outage
            return False
        self._is_own[account] = row is not None and row.owner == signer.principal
        return self._is_own[account]
