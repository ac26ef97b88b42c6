"""A gateway charges the journal of 0.11.0 after an upgrade. This module also runs under 0.11.0."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.released.programs import RELEASES, ROOT, python_sources

from tallystick import HoldId, PrincipalId, parse_usage
from tallystick_gateway.billing import hold_journal
from tallystick_gateway.billing.hold_journal import Journal, OpenHold, RecordedUsage

pytestmark = pytest.mark.thorough

HOLDS = [HoldId(bytes([number]) * 16) for number in range(3)]
ESTIMATED = "GATEWAY_COUNTED"


def write(path):
    """Leaves a journal of three streams. Runs only under 0.11.0."""
    journal = Journal(Path(path))
    journal.compact()
    rebate = hold_journal.Rebate(PrincipalId(bytes(16)), parse_usage("cache_read=5"))
    for hold in HOLDS:
        journal.add(hold, OpenHold())
        journal.record(hold, RecordedUsage(parse_usage("input=5,output=1")), rebate)
    journal.record_more(HOLDS[0], 2)
    journal.compact()
    journal.record_more(HOLDS[1], 3)
    journal.drop_rebate(HOLDS[1])
    journal.record_more(HOLDS[2], 4)
    journal.close()


def read(path):
    """Returns what a start would charge. Like a start, it rewrites the file."""
    journal = Journal(Path(path))
    journal.compact()
    journal.close()
    return [[str(each.used.usage), each.used.source.name] for each in journal.open_holds.values()]


def in_0_11_0(function, path):
    variables = os.environ | {"PYTHONPATH": python_sources(RELEASES["0.11.0"])}
    command = [sys.executable, "-m", "tests.released.test_journals", function.__name__, path]
    source, result = json.loads(subprocess.check_output(command, env=variables, cwd=ROOT))
    assert RELEASES["0.11.0"] in source
    return result


def test_the_journal_of_0_11_0_is_charged_as_before(tmp_path):
    in_0_11_0(write, tmp_path / "journal")
    assert read(tmp_path / "journal") == [
        ["cache_read=5,output=3", ESTIMATED],
        ["input=5,output=4", ESTIMATED],
        ["cache_read=5,output=5", ESTIMATED],
    ]


if __name__ == "__main__":
    print(json.dumps([hold_journal.__file__, globals()[sys.argv[1]](sys.argv[2])]))
