"""A client does not place holds against quotas that it read long ago."""

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
from tests.client.memory_network import in_memory
from tests.client.outcomes import outage, outcome

from tallystick.errors import AccessDenied, ConnectionFailed, PayeeOverloaded
from tallystick.holding._admission import HoldAdmission, PayeeQuota
from tallystick.reading.quotas import Quota, Quotas
from tallystick.transport.retry import TimeLeft

pytestmark = in_memory

ENVELOPE_LIMIT = 1_000_000
UNUSED = Quota(0, 10**12)


async def test_the_first_hold_after_an_idle_minute_waits_for_current_quotas(market):
    payee, used = market.payee, 0

    async def read_quotas(_):
        return Quotas(Quota(used, ENVELOPE_LIMIT), UNUSED, UNUSED, UNUSED, 0, 1)

    admission = HoldAdmission(read_quotas, now_ns=lambda: 0)
    await admission.admit_presigned(payee, TimeLeft(None))
    used = ENVELOPE_LIMIT  # by another process of the payee
    await admission.admit_presigned(payee, TimeLeft(None))

    market.cluster.loop_clock.advance_s(60)
    with pytest.raises(PayeeOverloaded, match="recent envelopes"):
        await admission.admit_presigned(payee, TimeLeft(None))


async def test_each_quota_sets_aside_the_captures_of_open_holds():
    """Of 160 envelopes, 10 are a margin, each hold takes 2, and others' holds take at most 40."""
    for envelopes, log_bytes, incoming, own, surplus in (
        (Quota(30, 160), UNUSED, 5, 3, 110),
        (Quota(30, 160), UNUSED, 500, 3, 74),
        (UNUSED, Quota(30 * 1_024, 160 * 1_024), 0, 3, 114),
    ):
        quotas = Quotas(envelopes, UNUSED, UNUSED, UNUSED, incoming, 1)
        payee = PayeeQuota()
        payee.update(replace(quotas, daily_log_bytes=log_bytes), own)
        assert payee.surplus == surplus


async def test_a_failed_read_does_not_forget_a_full_quota(market):
    full = Quotas(Quota(60, 64), UNUSED, UNUSED, UNUSED, 0, 1)
    reads = AsyncMock(side_effect=[full, outage(), AccessDenied("No."), AccessDenied("No.")])
    admission, results = HoldAdmission(reads, now_ns=lambda: 0), []
    for pause_s in (0, 1, 58, 2):
        market.cluster.loop_clock.advance_s(pause_s)
        results.append(type(await outcome(admission.admit(market.payee, TimeLeft(None)))))
    assert results == [PayeeOverloaded, ConnectionFailed, PayeeOverloaded, PayeeQuota]
