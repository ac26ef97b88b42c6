"""The fast path for successful responses gives the same results as the general path."""

import asyncio
import itertools
import math

import pytest

from tallystick import Stored
from tallystick.results import OUTCOME
from tallystick.transport import submit_outcomes
from tallystick_ledger.codes import Code
from tallystick_proto.transport.wire import SubmitResponse

ROWS = [(Code.OK, 1), (Code.OK, 2), (Code.OVERLOADED, 0), (Code.BAD_SIGNATURE, 0)]


def interpreted(rows):
    batch = [
        submit_outcomes.PendingEnvelope(
            Stored(bytes(384), bytes([number]) * 16, bytes(16), 0, 1), asyncio.Future(), math.inf
        )
        for number in range(len(rows))
    ]
    packed = (OUTCOME.pack(code, 0, count, 7 + at, 99) for at, (code, count) in enumerate(rows))
    step = submit_outcomes.apply_response(batch, SubmitResponse(outcomes=b"".join(packed)), 100)
    ends = [
        each.future.done() and (repr(each.future.exception() or each.future.result()))
        for each in batch
    ]
    return ends, [each.refusal for each in batch], step.node_failed, len(step.in_doubt)


@pytest.mark.parametrize("rows", list(itertools.product(ROWS, repeat=2)))
async def test_fast_path_outcomes_match_the_general_path(rows, monkeypatch):
    fast = interpreted(rows)
    monkeypatch.setattr(submit_outcomes, "_succeed_fast_path", lambda *_: False)
    assert interpreted(rows) == fast
    assert ("Receipt(" in str(fast[0][0])) == (rows[0] == ROWS[0])
