"""Tests one SubmitStream call against a real pipeline, with a fake gRPC context."""

import asyncio

import pytest
from tests.node.writing.scripted_leader import codes, rig

from tallystick_ledger.codes import Code
from tallystick_node.clients import submit_stream
from tallystick_node.limits import STREAM_WINDOW
from tallystick_proto.transport.wire import WireError

__all__ = ["rig"]


class Call:
    """A call that delivers `requests` and then stays silent. None ends the stream."""

    def __init__(self, pipeline, *requests):
        self.requests, self.codes = list(requests), []
        self.task = asyncio.create_task(submit_stream.SubmitStream(pipeline, self).serve())

    def peer(self):
        return "client"

    async def read(self):
        request = self.requests.pop(0) if self.requests else await asyncio.Future()
        if isinstance(request, Exception):
            raise request
        return request

    async def write(self, response):
        self.codes += codes(response)


@pytest.mark.parametrize("ending", [[None], [WireError()], []], ids=["closed", "malformed", "idle"])
async def test_all_responses_are_written_in_order_before_the_call_ends(rig, ending, monkeypatch):
    monkeypatch.setattr(submit_stream, "STREAM_IDLE_S", 0)
    call = Call(rig.pipeline, rig.envelope(), b"", *ending)
    await rig.proposed(1)
    assert call.codes == []
    rig.commit(1)
    assert await asyncio.gather(call.task, return_exceptions=True) == (ending or [None])
    assert call.codes == [Code.OK, Code.MALFORMED]


async def test_reading_pauses_until_the_window_has_room(rig):
    call = Call(rig.pipeline, rig.envelope(), *[b""] * STREAM_WINDOW, None)
    await rig.proposed(1)
    assert call.requests == [b"", None]
    rig.commit(1)
    await call.task
    assert len(call.codes) == STREAM_WINDOW + 1


async def test_a_cancelled_call_stays_charged_until_its_message_leaves_the_pipeline(rig):
    call = Call(rig.pipeline, rig.envelope())
    await rig.proposed(1)
    call.task.cancel()
    await asyncio.wait([call.task])
    await asyncio.sleep(0)
    assert rig.pipeline.connections.in_flight_bytes > 0
    rig.commit(1)
    await asyncio.sleep(0)
    assert rig.pipeline.connections.in_flight_bytes == 0
