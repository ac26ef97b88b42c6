"""Reads from the ledger what a gateway depends on and can expire or run out."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import replace
from enum import StrEnum, auto
from functools import partial
from pathlib import Path
from typing import Final

from tallystick import (
    AccessDenied,
    AsyncClient,
    ConnectionFailed,
    KeyRow,
    NoLeader,
    Overloaded,
    Signer,
    ZoneRow,
)
from tallystick.profile import load_signer
from tallystick.statements import _expiries as expiries
from tallystick.statements._expiries import DAY_NS, Expiry
from tallystick_gateway.api_keys import ApiKey, ApiKeys
from tallystick_gateway.billing.payer import Payer, read_limits
from tallystick_gateway.calls.mandates import MandateRenewals
from tallystick_gateway.errors import ConfigurationError, DatabaseUnavailable
from tallystick_gateway.hub.commission import fee_mandates
from tallystick_gateway.hub.registry import Provider, ProviderRegistry
from tallystick_gateway.settings import Settings, TopUp
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.key_scan import parent_names

EVERY_S: Final = 30.0
# API keys are read one at a time, at most 20 a second, so that their number does not slow calls.
KEY_PAUSE_S: Final = 0.05
_PAGE_KEYS: Final = 100
_LAPSED_NS: Final = 7 * DAY_NS  # a customer that has not renewed by then has left
_ENDED_NS: Final = 1  # for something whose end the ledger no longer shows


class ExpiryKind(StrEnum):
    COMMISSION = auto()
    GATEWAY_KEY = auto()
    ZONE = auto()
    FLOAT = auto()
    FLOAT_LIMIT = auto()
    MANDATE = auto()
    KEY = auto()
    API_KEY = auto()
    GRANT = auto()


Found = AsyncIterator[tuple[ExpiryKind, Expiry]]


class ExpiryScan:
    def __init__(
        self,
        client: AsyncClient,
        settings: Settings,
        providers: ProviderRegistry,
        keys: ApiKeys,
        database: AsyncDatabase,
        mandates: MandateRenewals,
    ) -> None:
        self._client = client
        self._settings = settings
        self._providers = providers
        self._keys = keys
        self._database = database
        self._mandates = mandates

    async def gateway_expiries(self) -> Found:
        """Yields the gateway's own keys, its providers' keys and mandates, zones, and the float."""
        client, settings, own = self._client, self._settings, self._providers.own
        for file in filter(None, (settings.key, settings.price_key if own.quotes else None)):
            signer = client.signer if file == settings.key else self._load_signer(file)
            yield (
                ExpiryKind.GATEWAY_KEY,
                await self._key_expiries(signer, client.signer, str(settings.file(file))),
            )
        for zone in filter(
            None, await client.rows.get(ZoneRow, expiries.zone_ids(client.ledger_id))
        ):
            yield ExpiryKind.ZONE, expiries.zone_expiry(zone)
        parts = [self._provider_expiries(each) for each in self._providers]
        for part in (*parts, *([self._float_expiries(settings.top_up)] if settings.top_up else [])):
            with suppress(AccessDenied):  # its key was reported first
                async for each in part:
                    yield each

    async def customer_expiries(self) -> Found:
        """Yields the API keys, and the mandates, SPEND keys and grants that pay for their calls."""
        keys, run, after, started_at = self._keys, self._database.run, "", time.monotonic()

        def read(name: str) -> tuple[ApiKey, Payer]:
            return keys.get(name), keys.payer_of(name)

        while True:
            try:
                if not (
                    names := await run(partial(parent_names, keys.database, after, _PAGE_KEYS))
                ):
                    return
                for name in names:
                    # Its SPEND key was revoked, or its row is gone or damaged. Its calls say so.
                    with suppress(AccessDenied, ConfigurationError):
                        key, payer = await run(partial(read, name))
                        async for each in self._api_key_expiries(key, payer, started_at):
                            yield each
                    after = name
                    await asyncio.sleep(KEY_PAUSE_S)
            except (ConnectionFailed, NoLeader, Overloaded, DatabaseUnavailable):
                await asyncio.sleep(
                    EVERY_S
                )  # other checks report the outage; this one keeps its place

    async def _api_key_expiries(self, key: ApiKey, payer: Payer, since: float) -> Found:
        if not key.is_valid_at(self._client.now_ns()):
            return
        client, now_ns, name = self._client, self._client.now_ns(), f"API key {key.name}"
        advice = f"Run `tallystick gateway restrict {key.name} --expires DATE`."
        notice_ns = expiries.notice_ns((key.expires_at - key.made_at) * 10**9)
        yield ExpiryKind.API_KEY, Expiry(f"The {name}", advice, key.expires_at * 10**9, notice_ns)
        for provider in [each for each in self._providers if each.is_selling]:
            _, row = await self._mandates.update(payer, provider.payee, since)
            subject = f"The mandate of the {name} to {provider.name}"
            attach = f"Run `tallystick gateway attach {key.name} --mandate ID` with a new one."
            if row is None and payer.mandate_to(provider.payee):
                yield ExpiryKind.MANDATE, Expiry(subject, f"{attach} Or revoke the key.", _ENDED_NS)
            elif row and not row.is_over(now_ns - _LAPSED_NS):
                advice = attach if row.is_over(now_ns) else ""
                yield ExpiryKind.MANDATE, expiries.mandate_expiry(row, subject, advice)
        if signer := payer.signer:
            advice = f"Run `tallystick gateway attach {key.name} --spend-key FILE` with a new key."
            for own in filter(
                None, await client.rows.get(KeyRow, [signer.public_key], signer=signer)
            ):
                yield ExpiryKind.KEY, Expiry(f"The SPEND key of the {name}", advice, own.until_ns)
            for grant in await client.grants(signer=signer):
                if grant.terms.grantee == payer.principal and grant.terms.is_live(now_ns):
                    yield ExpiryKind.GRANT, expiries.grant_expiry(grant)

    async def _provider_expiries(self, provider: Provider) -> Found:
        if provider.member is None or provider.is_removed:
            return
        file, payee, now_ns = provider.member.file, provider.payee, self._client.now_ns()
        for seed in filter(None, (file.meter_key, file.price_key)):
            key = await self._key_expiries(file.signer(seed), payee.signer, f"of {file.name}")
            yield (
                ExpiryKind.GATEWAY_KEY,
                replace(key, advice="The provider runs `tallystick gateway join`."),
            )
        if file.fee_card_id:
            subject = f"The commission mandate of {file.name}"
            advice = f"The provider runs `tallystick gateway renew {file.name}.provider.json`."
            given = await self._client.mandates(signer=payee.signer)
            rows = fee_mandates(given, payee.account, file.fee_card_id)
            found = [
                expiries.mandate_expiry(x, subject, advice) for x in rows if not x.is_over(now_ns)
            ]
            best = max(found, key=lambda x: (not x.problem(now_ns), x.left), default=None)
            yield ExpiryKind.COMMISSION, best or Expiry(subject, advice, _ENDED_NS)

    async def _float_expiries(self, top_up: TopUp) -> Found:
        client, signer, now_ns = self._client, self._load_signer(top_up.key), self._client.now_ns()
        advice = "Its owner runs `tallystick top-up init --new-key --daily AMOUNT`."
        key = await self._key_expiries(signer, signer, "of the float")
        yield ExpiryKind.GATEWAY_KEY, replace(key, advice=advice)
        if account := await client.accounts.get(top_up.account, signer=signer):
            rows = await read_limits(client, signer, account, [])
            for row in rows:
                left, subject = row.amount - row.used_at(now_ns), "The float's spending limit"
                yield ExpiryKind.FLOAT_LIMIT, Expiry(subject, advice, left=left, total=row.amount)
            # With less than its daily limit, it could run out within a day.
            total = max(1, min((row.amount for row in rows), default=0))
            subject = "The float's balance, as a share of its daily limit,"
            advice = f"Refill it: `tallystick issue {top_up.account} AMOUNT`."
            yield (
                ExpiryKind.FLOAT,
                Expiry(subject, advice, left=account.available, total=total, last_part=1),
            )

    async def _key_expiries(self, key: Signer, reader: Signer, name: str) -> Expiry:
        read = partial(self._client.rows.get, KeyRow, [key.public_key])
        for _ in range(2):
            with suppress(AccessDenied):
                if row := (await read(signer=reader))[0]:
                    return expiries.key_expiry(row, name)
            await read()  # a skewed clock denies the gateway's own key too, which raises
        return Expiry(
            f"The key {name}", f"Its owner runs `tallystick key renew {name}`.", _ENDED_NS
        )

    def _load_signer(self, file: Path) -> Signer:
        return load_signer(self._settings.file(file), self._client.genesis)
