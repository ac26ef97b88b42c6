"""How a node responds while it ignores a jump of its clock."""

import time
from types import SimpleNamespace

import pytest
from tests.node.writing.scripted_leader import codes, rig

from tallystick_ledger.codes import Code
from tallystick_ledger.errors import TokenError
from tallystick_ledger.signing.read_token import ReadToken
from tallystick_node.clients.authentication import Authenticator
from tallystick_node.environment import Environment
from tallystick_proto.clock import GuardedClock

__all__ = ["rig"]  # fixtures

SECOND_NS = 10**9
DAY_NS = 86_400 * SECOND_NS


def after_jump(from_days, to_days):
    """Returns a machine whose clock jumped 100 s ago. The days count from the payer's time."""
    environment, boot_ns, elapsed_ns = Environment(), time.time_ns() - 100 * SECOND_NS, 0
    clock = GuardedClock(lambda: boot_ns + to_days * DAY_NS + elapsed_ns, lambda: elapsed_ns)
    clock.guard(boot_ns + from_days * DAY_NS)
    clock.now_ns()
    environment.wall_clock, elapsed_ns = clock, 100 * SECOND_NS
    return environment


@pytest.mark.parametrize("is_leader", [True, False])
@pytest.mark.parametrize(("to_days", "left_ms"), [(0, 500_000), (-2, 0), (2, 0), (-5, 0)])
async def test_only_an_id_that_fits_the_ignored_clock_gets_the_time_left(
    rig, to_days, left_ms, is_leader
):
    envelope, environment = rig.envelope(), after_jump(-5, to_days)
    rig.now_ns = environment.clock_ns()
    rig.pipeline.clock_jump_left_ms = environment.clock_jump_left_ms
    rig.pipeline.leadership_changed(leading=is_leader)
    response = await rig.submit(envelope)
    assert codes(response) == [Code.ID_IN_FUTURE if is_leader else Code.NOT_LEADER]
    assert response.clock_jump_left_ms == left_ms


def test_a_read_token_may_fit_either_clock_but_no_time_between():
    def check(days):
        token = SimpleNamespace(expires_at_ns=time.time_ns() + days * DAY_NS + 20 * SECOND_NS)
        token.check_time = lambda now_ns: ReadToken.check_time(token, now_ns)
        Authenticator._check_time(after_jump(-5, 0), token)

    check(-5)
    check(0)
    for days in (-6, -2, 1):
        with pytest.raises(TokenError):
            check(days)
