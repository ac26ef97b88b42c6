"""Reads from the ledger what a gateway depends on and can expire or run out."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from enum import StrEnum, auto
from functools import partial
from pathlib import Path
from typing import Final

from tallystick import (
    AccessDenied,
    AsyncClient,
    ConnectionFailed,
    KeyRow,
    KeyStatus,
    NoLeader,
    Overloaded,
    Signer,
    ZoneRow,
)
from tallystick.profile import load_signer
from tallystick.renewals import expiries
from tallystick.renewals.expiries import Expiry
from tallystick_gateway.api_keys import ApiKey, ApiKeys
from tallystick_gateway.billing.grants import is_trial
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.calls.mandates import MandateRenewals
from tallystick_gateway.hub.commission import fee_mandates
from tallystick_gateway.hub.registry import Provider, ProviderRegistry
from tallystick_gateway.problems.errors import ConfigurationError, DatabaseUnavailable
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.settings import Settings, TopUp
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.key_scan import parent_names
from tallystick_gateway.top_up.diagnosis import owner_option, read_float
from tallystick_ledger.time_zones import DAY_NS

EVERY_S: Final = 30.0
# API keys are read one at a time, at most 20 a second, so that their number does not slow calls.
KEY_PAUSE_S: Final = 0.05
_PAGE_KEYS: Final = 100
_LAPSED_NS: Final = 7 * DAY_NS  # a customer that has not renewed by then has left
_ENDED: Final = Expiry(ends_ns=1)  # for something whose end the ledger no longer shows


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


Found = AsyncIterator[
    tuple[ExpiryKind, Expiry, Problem]
]  # with the problem that it is once it is due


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
            expiry = await self._key_expiry(signer, client.signer)
            kind = (
                ProblemKind.GATEWAY_KEY_REVOKED if expiry is _ENDED else ProblemKind.GATEWAY_KEY_DUE
            )
            problem = kind.of(
                file=settings.file(file).resolve(),
                scope="meter" if file == settings.key else "price",
                owner=owner_option(settings, client.signer.principal),
            )
            yield ExpiryKind.GATEWAY_KEY, expiry, problem
        zones = await client.rows.get(ZoneRow, expiries.zone_ids(client.ledger_id))
        for zone in filter(None, zones):
            problem = ProblemKind.ZONE_DUE.of(zone=zone.name)
            yield ExpiryKind.ZONE, expiries.zone_expiry(zone), problem
        parts = [self._provider_expiries(each) for each in self._providers]
        for part in (*parts, *([self._float_expiries(settings.top_up)] if settings.top_up else [])):
            with suppress(AccessDenied):  # its key was reported first
                async for each in part:
                    yield each

    async def customer_expiries(self) -> Found:
        """Yields the API keys, and the mandates, SPEND keys and grants that pay for their calls."""
        keys, run, after = self._keys, self._database.run, ""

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
                        async for each in self._api_key_expiries(key, payer):
                            yield each
                    after = name
                    await asyncio.sleep(KEY_PAUSE_S)
            except (ConnectionFailed, NoLeader, Overloaded, DatabaseUnavailable):
                # Other checks report the outage. This check keeps its place.
                await asyncio.sleep(EVERY_S)

    async def _api_key_expiries(self, key: ApiKey, payer: Payer) -> Found:
        client, now_ns = self._client, self._client.now_ns()
        if not key.is_valid_at(now_ns):
            return
        notice_ns = expiries.notice_ns((key.expires_at - key.made_at) * 10**9)
        expiry = Expiry(ends_ns=key.expires_at * 10**9, notice_ns=notice_ns)
        yield ExpiryKind.API_KEY, expiry, ProblemKind.API_KEY_DUE.of(key=key.name)
        for provider in [each for each in self._providers if each.is_selling]:
            _, row = await self._mandates.update(payer, provider.payee)
            problem = ProblemKind.MANDATE_ENDED.of(key=key.name, provider=provider.name)
            if row is None and payer.mandate_to(provider.payee):
                yield ExpiryKind.MANDATE, _ENDED, problem
            elif row and not row.is_over(now_ns - _LAPSED_NS):
                if not row.is_over(now_ns):
                    problem = ProblemKind.MANDATE_DUE.of(
                        **problem.values, mandate=row.mandate.hex()
                    )
                yield ExpiryKind.MANDATE, expiries.mandate_expiry(row), problem
        if signer := payer.signer:
            (own,) = await client.rows.get(KeyRow, [signer.public_key], signer=signer)
            if own:
                problem = ProblemKind.SPEND_KEY_DUE.of(key=key.name)
                yield ExpiryKind.KEY, Expiry(ends_ns=own.until_ns), problem
            for grant in await client.grants(signer=signer):
                is_received = grant.terms.grantee == payer.principal and grant.terms.is_live(now_ns)
                if is_received and not is_trial(grant, client.principal):
                    problem = ProblemKind.GRANT_DUE.of(grant=grant.grant.hex())
                    yield ExpiryKind.GRANT, expiries.grant_expiry(grant), problem

    async def _provider_expiries(self, provider: Provider) -> Found:
        if provider.member is None or provider.is_removed:
            return
        file, payee, now_ns = provider.member.file, provider.payee, self._client.now_ns()
        for seed in filter(None, (file.meter_key, file.price_key)):
            expiry = await self._key_expiry(file.signer(seed), payee.signer)
            yield (
                ExpiryKind.GATEWAY_KEY,
                expiry,
                ProblemKind.PROVIDER_KEY_DUE.of(provider=file.name),
            )
        if file.fee_card_id:
            given = await self._client.mandates(signer=payee.signer)
            rows = fee_mandates(given, payee.account, file.fee_card_id)
            found = [expiries.mandate_expiry(row) for row in rows if not row.is_over(now_ns)]
            best = max(found, key=lambda x: (not x.state(now_ns), x.left), default=_ENDED)
            yield ExpiryKind.COMMISSION, best, ProblemKind.COMMISSION_DUE.of(provider=file.name)

    async def _float_expiries(self, top_up: TopUp) -> Found:
        settings, expiry, principal = self._settings, _ENDED, None
        with suppress(ConfigurationError):  # the key's file is lost
            signer = self._load_signer(top_up.key)
            expiry, principal = await self._key_expiry(signer, signer), signer.principal
        owner, daily = owner_option(settings, principal), f"AMOUNT {settings.unit}"
        yield (
            ExpiryKind.GATEWAY_KEY,
            expiry,
            ProblemKind.FLOAT_KEY_DUE.of(owner=owner, needed=daily),
        )
        if funds := await read_float(self._client, settings):
            for row in funds.limits:
                left = row.amount - row.used_at(self._client.now_ns())
                expiry = Expiry(left=left, total=row.amount)
                yield ExpiryKind.FLOAT_LIMIT, expiry, funds.limit_problem(row.amount, left)
            expiry = Expiry(left=funds.available, total=max(1, funds.daily_limit), last_part=1)
            yield ExpiryKind.FLOAT, expiry, funds.balance_problem()

    async def _key_expiry(self, key: Signer, reader: Signer) -> Expiry:
        read = partial(self._client.rows.get, KeyRow, [key.public_key])
        for _ in range(2):
            with suppress(AccessDenied):
                if row := (await read(signer=reader))[0]:
                    is_revoked = row.status is KeyStatus.REVOKED
                    return _ENDED if is_revoked else Expiry(ends_ns=row.until_ns)
            await read()  # a skewed clock denies the gateway's own key too, which raises
        return _ENDED

    def _load_signer(self, file: Path) -> Signer:
        return load_signer(self._settings.file(file), self._client.genesis)
