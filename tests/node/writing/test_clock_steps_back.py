"""The leader's blocks stay valid when its wall clock is set back."""

from tallystick_core import block_header
from tests.node.pipeline_world import make_world
from tests.node.writing.scripted_leader import Rig


async def test_block_is_not_dated_before_the_admission_of_its_envelopes():
    rig = Rig(make_world())
    admitted_ns = rig.now_ns + 10**9
    readings = iter([admitted_ns])
    rig.pipeline.clock_ns = lambda: next(readings, rig.now_ns)
    response = rig.submit(rig.envelope())
    await rig.proposed(1)
    rig.commit(1)
    await response
    rig.task.cancel()
    assert block_header(rig.log.blocks[1]).timestamp_ns == admitted_ns
