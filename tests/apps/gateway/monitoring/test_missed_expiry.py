"""A gateway that was off while mandates ended learns from a real node how they ended."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace

import pytest
from tests.apps.gateway.hub.real_hub import COMMISSION, eventually, place
from tests.apps.gateway.monitoring.cures import cured
from tests.apps.gateway.monitoring.renewing import quick_checks
from tests.apps.gateway.processes import hub_ledger
from tests.earlier_clock import BEHIND_S, earlier_clock

from tallystick import (
    ArchiveUnavailable,
    Client,
    HistoryFilter,
    Kind,
    LookupFailed,
    MandateRow,
    Outcome,
)
from tallystick.renewals.mandates import Terms, renew_mandate
from tallystick_gateway import ApiKeys, Payer
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store.key_scan import KnownMandates
from tallystick_ledger.time_zones import DAY_NS

__all__ = ["place", "quick_checks"]
pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.fixture
def behind_ns():
    with earlier_clock(3 * 3_600) as offset:
        yield offset


@pytest.fixture
def home(behind_ns, tmp_path_factory, monkeypatch):
    monkeypatch.setattr("tests.apps.gateway.processes.earlier_clock", nullcontext)
    directory = tmp_path_factory.mktemp("hub") / "ledger"
    with hub_ledger(directory, 1, COMMISSION):
        behind_ns[0] -= BEHIND_S * 10**9
        yield directory


async def test_only_the_key_of_the_expired_mandate_moves(place, behind_ns, monkeypatch):
    client, keys, labs = place.hub.client, ApiKeys(place.hub.directory), place.hub.labs
    (_, payer), lab = await place.hub.customer("ann"), labs["lab-a"].owner

    async def renewed_key(name, cap):
        terms = payer.account, lab.principal, cap
        old = await client.mandates.give(*terms, expires_in_s=3_600, signer=payer.signer)
        await client.mandates.give(*terms, expires_in_s=400 * 86_000, signer=payer.signer)
        rows = await client.rows.get(MandateRow, [old.id], signer=lab)
        KnownMandates(keys.database).assign(rows)
        mandates = ((lab.principal, old.id),)
        return keys.make(name, Payer(payer.account, payer.principal, mandates=mandates)), rows[0]

    async def kinds_shown(row, signer, **changes):
        kinds = Kind.MANDATE, Kind.MANDATE_END
        wanted = HistoryFilter(kinds, Outcome.EXECUTED, since_ns=row.created_at_ns)
        history = client.history(payer.account, wanted=replace(wanted, **changes), signer=signer)
        records = [each async for each in history]
        assert not any(any(each.envelope_id + each.signer) for each in records)
        return [each.kind for each in records]

    async def is_served():
        return (await place.chat(expired_key)).status == 200

    read, searched = type(client.history).page, set()

    async def unreadable(history, account, **options):
        if account == payer.account:
            searched.add(options["wanted"].since_ns)
            raise ArchiveUnavailable("The archive is unreachable.")
        return await read(history, account, **options)

    expired_key, expired = await renewed_key("expired", 10**6)
    cancelled_key, cancelled = await renewed_key("cancelled", 2 * 10**6)
    await client.mandates.end(cancelled.mandate, signer=payer.signer)
    explicit_key, explicit = await renewed_key("explicit", 3 * 10**6)
    terms = Terms(payer.account, lab.principal, explicit.cap, explicit.cap_each, explicit.card)

    def renew():
        with Client.from_profile(place.hub.home) as blocking:
            renew_mandate(blocking, [explicit], terms, 399 * DAY_NS, payer.signer)

    await asyncio.to_thread(renew)
    behind_ns[0] = 0
    await place.hub.customer("bob")  # its blocks prune the rows
    assert await client.rows.get(MandateRow, [expired.mandate], signer=lab) == [None]

    assert await kinds_shown(expired, lab) == [Kind.MANDATE]
    assert await kinds_shown(cancelled, lab) == [Kind.MANDATE_END, Kind.MANDATE]
    assert await kinds_shown(cancelled, labs["lab-b"].owner) == []
    assert await kinds_shown(cancelled, lab, since_ns=1) == []
    with pytest.raises(LookupFailed):
        await kinds_shown(cancelled, lab, kinds=())

    with monkeypatch.context() as outage:
        outage.setattr(type(client.history), "page", unreadable)
        await place.start()
        assert not await is_served()
        assert await place.receipt(explicit_key)
        assert explicit.created_at_ns not in searched
        async with cured(place.hub.directory, ProblemKind.MANDATE_ENDED):
            outage.undo()
            await eventually(is_served)
            assert (await place.chat(cancelled_key)).status == 402
            keys.revoke("cancelled")
