"""A read that fails until its deadline reports the most informative error."""

import asyncio

import grpc
import pytest
from tests.client.memory_network import in_memory

from tallystick import ConnectionFailed
from tallystick.transport.nodes import GET_STATUS, NotConnected

pytestmark = in_memory


@pytest.mark.parametrize(
    ("hangs_after_s", "cause"), [(6.0, "UNAVAILABLE scripted"), (0.0, "no handshake")]
)
async def test_an_attempt_without_time_hides_no_earlier_error(
    network, market, hangs_after_s, cause
):
    network.script(GET_STATUS, *[grpc.StatusCode.UNAVAILABLE] * len(market.cluster.nodes))
    hangs_at_s = network.now_s + hangs_after_s

    async def connect(_node, timeout_s):
        if network.now_s > hangs_at_s:
            await asyncio.sleep(timeout_s)
            raise NotConnected("no handshake")

    market.client._connection.pool.connect = connect
    with pytest.raises(ConnectionFailed, match=cause):
        await market.client.status(deadline_s=8)
