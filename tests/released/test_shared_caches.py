"""A running program of 0.9.0 cannot misbook into a cache that today's code has converted."""

import os
import pickle
import subprocess
import sys
from dataclasses import replace

import pytest
from tests.client.statements.calls import LEDGER, OWNER, SHOP, UNIT, Calls, an_id
from tests.client.statements.projections import ACME, KEY, SMALL
from tests.released.programs import RELEASES, python_sources

from tallystick.statements import reports
from tallystick.statements._slim import Retention, SlimProjection
from tallystick.statements.reports import Dimension, Selection
from tallystick.statements.sqlite_projection import DAY_NS, Projection
from tallystick_ledger.records import Transfer

pytestmark = pytest.mark.thorough

# Like `follow`, it books page after page on one connection, which keeps its prepared statements.
FOLLOWER = """
import pickle, sys
cache, arguments, account, owner, unit = pickle.load(sys.stdin.buffer)
with cache(*arguments) as kept:
    kept.add(account, owner, unit)
    for _ in range(2):
        kept.book(account, pickle.load(sys.stdin.buffer), 0)
        print("booked", flush=True)
"""


def sale_and_returned_transfer():
    calls = Calls()
    calls.charge(DAY_NS, ACME, 7, SMALL, KEY)
    sale = [*calls.entries]
    number = calls.refund(2 * DAY_NS, ACME, 1, 1)
    data = Transfer(ACME, SHOP, 100).encode(an_id(1))
    calls.entries[-1] = replace(calls.entries[-1], data=data, effects=())
    calls.refund(3 * DAY_NS, ACME, 30, number)
    return sale, calls.entries


@pytest.mark.parametrize(
    ("cache", "options", "goes_on"),
    [
        (Projection, (), False),
        (SlimProjection, (Retention(keep_days=None),), False),
        (SlimProjection, (Retention(),), True),
    ],
    ids=["statements", "bills", "console"],
)
def test_a_returned_transfer_does_not_lower_sales(tmp_path, cache, options, goes_on):
    arguments = (tmp_path / "cache", LEDGER, *options)
    sale, history = sale_and_returned_transfer()
    with subprocess.Popen(
        [sys.executable, "-P", "-c", FOLLOWER],
        env=os.environ | {"PYTHONPATH": python_sources(RELEASES["0.9.0"])},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        bufsize=0,
    ) as old:
        old.stdin.write(pickle.dumps((cache, arguments, SHOP, OWNER, UNIT)) + pickle.dumps(sale))
        assert old.stdout.readline() == b"booked\n", old.stderr.read().decode()
        cache(*arguments).close()
        output, errors = old.communicate(pickle.dumps(history))
    with cache(*arguments) as kept:
        kept.book(SHOP, history, 0)
        assert reports.net_amounts(kept, Selection([SHOP]), Dimension.CUSTOMER) == {(UNIT, ACME): 7}
    assert (output == b"booked\n", b"OperationalError" in errors) == (goes_on, not goes_on)
