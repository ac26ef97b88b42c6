"""Registers model and meter names while the seller's OWNER key is offline.

Only an OWNER key can register a name, but prices may use any principal's names. So a gateway with a
`register_key` keeps one principal for its names. That principal has no account and no rights.

Its key is derived from the REGISTER key, so that concurrent workers and a restored database agree
on it. It is also stored, so that the names keep their IDs when the REGISTER key is replaced.
"""

import hmac
from asyncio import to_thread
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from tallystick import (
    AccessDenied,
    AlreadyExists,
    AsyncClient,
    NameId,
    Overloaded,
    PrincipalId,
    RecordRefused,
    Signer,
    SigningKey,
    UnknownKey,
)
from tallystick.profile import load_signer
from tallystick_gateway.billing.names import LedgerName
from tallystick_gateway.customers.custody import find_owner
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import name_owner
from tallystick_gateway.store.database import Database

_RACES: Final = 2  # another worker may be first with the principal, and again with the names


class NameOwner:
    def __init__(self, client: AsyncClient, database: Database, settings: Settings) -> None:
        self._client = client
        self._database = database
        self._key_file = settings.register_key and settings.file(settings.register_key)

    async def principal(self) -> PrincipalId | None:
        stored = await to_thread(name_owner.read, self._database)
        return stored.principal if stored else None

    async def register(self, names: Collection[LedgerName]) -> dict[LedgerName, NameId]:
        """Returns the IDs of names. Without a `register_key`, it registers none.

        Raises:
            ConfigurationError: The REGISTER key is unreadable, or the ledger refuses.
        """
        if self._key_file is None:
            return {}
        try:
            for _ in range(_RACES):
                with suppress(AlreadyExists):
                    return await self._register(names, self._key_file)
            return await self._register(names, self._key_file)
        except (AccessDenied, Overloaded, RecordRefused, UnknownKey) as error:
            raise ConfigurationError(f"The gateway cannot register it: {error.code}.") from error

    async def _register(
        self, names: Collection[LedgerName], key_file: Path
    ) -> dict[LedgerName, NameId]:
        client = self._client
        registrar = load_signer(key_file, client.genesis)
        stored = await to_thread(name_owner.read, self._database)
        purpose = b"tallystick/gateway/names/" + client.principal
        key = (
            stored.key if stored else SigningKey(hmac.digest(registrar.key.seed, purpose, "sha256"))
        )
        owner = await find_owner(client, key)
        if owner is None:
            owner = Signer(key, (await client.principals.register(key, signer=registrar)).id)
        if stored is None or stored.principal != owner.principal:
            await to_thread(name_owner.save, self._database, owner)
        return await client.names.ensure(names, signer=owner)
