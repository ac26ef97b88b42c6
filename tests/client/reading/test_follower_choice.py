"""Long reads move to a follower only if it is about as near as the leader."""

import asyncio

import pytest

from tallystick import errors, limits
from tallystick.reading.follower_choice import FollowerChoice
from tallystick.transport.node_pool import NodePool
from tallystick_proto.v1.ledger_pb2 import GetStatusResponse

LEADER, NEAR, FAR = "leader:1", "near:1", "far:1"


async def chosen(monkeypatch, delays_s, read_bytes=limits.LONG_READ_BYTES):
    """Returns the choice among nodes with these response times. None is a node that is down."""
    loop, now_s = asyncio.get_running_loop(), [1_000.0]

    async def status_at(address):
        if delays_s[address] is None:
            raise errors.ConnectionFailed("It is down.")
        now_s[0] += delays_s[address]
        return GetStatusResponse(role="leader" if address == LEADER else "follower")

    monkeypatch.setattr(loop, "time", lambda: now_s[0])
    choice = FollowerChoice(NodePool(list(delays_s), None), status_at)
    choice.on_response(read_bytes)
    if choice._probing is not None:
        await choice._probing
    return choice.address


@pytest.mark.parametrize(
    ("delays_s", "expected"),
    [
        ({LEADER: 0.001, FAR: 0.3, NEAR: 0.002}, NEAR),
        ({LEADER: 0.3, FAR: 0.6, NEAR: 0.31}, NEAR),
        ({LEADER: 0.001, FAR: 0.03}, None),
        ({LEADER: 0.001, NEAR: None}, None),
        ({LEADER: None, FAR: 0.3}, None),
    ],
)
async def test_the_fastest_follower_is_chosen_if_it_is_near(monkeypatch, delays_s, expected):
    assert await chosen(monkeypatch, delays_s) == expected


async def test_a_client_that_reads_little_stays_with_the_leader(monkeypatch):
    assert await chosen(monkeypatch, {LEADER: 0.001, NEAR: 0.001}, read_bytes=240) is None
