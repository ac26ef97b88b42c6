"""A gateway charges the journal of 0.11.0 after an upgrade, and 0.11.0 charges today's after a
rollback.

This module also runs under 0.11.0.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.released.programs import RELEASES, ROOT, python_sources

from tallystick import HoldId, PrincipalId, parse_usage
from tallystick_gateway.billing import hold_journal
from tallystick_gateway.billing.hold_journal import Journal, OpenHold, Rebate, RecordedUsage

pytestmark = pytest.mark.thorough

HOLDS = [HoldId(bytes([number]) * 16) for number in range(3)]
REPORTED, ESTIMATED = "PROVIDER_REPORTED", "GATEWAY_COUNTED"


def write(path, **options):
    """Leaves a journal of three streams. `options` apply to the `more` lines of the first two."""
    journal = Journal(Path(path))
    journal.compact()
    rebate = Rebate(PrincipalId(bytes(16)), parse_usage("cache_read=5"))
    for hold in HOLDS:
        journal.add(hold, OpenHold())
        journal.record(hold, RecordedUsage(parse_usage("input=5,output=1")), rebate)
    journal.record_more(HOLDS[0], 2, **options)
    journal.compact()
    journal.record_more(HOLDS[1], 3, **options)
    journal.drop_rebate(HOLDS[1])
    journal.record_more(HOLDS[2], 4)
    journal.close()


def read(path):
    """Returns what a start would charge. Like a start, it rewrites the file."""
    journal = Journal(Path(path))
    journal.compact()
    journal.close()
    return [
        [str(each.used.usage), each.used.source.name, each.rebate and str(each.rebate.prompt)]
        for each in journal.open_holds.values()
    ]


def in_last_release(function, path):
    variables = os.environ | {"PYTHONPATH": python_sources(RELEASES["0.11.0"])}
    command = [sys.executable, "-m", "tests.released.test_journals", function.__name__, path]
    source, result = json.loads(subprocess.check_output(command, env=variables, cwd=ROOT))
    assert RELEASES["0.11.0"] in source
    return result


def charges(label, label_without_rebate):
    return [
        ["input=5,output=3", label, "cache_read=5"],
        ["input=5,output=4", label_without_rebate, None],
        ["input=5,output=5", ESTIMATED, "cache_read=5"],
    ]


def test_the_journal_of_the_last_release_is_charged_as_before(tmp_path):
    in_last_release(write, tmp_path / "journal")
    assert read(tmp_path / "journal") == charges(ESTIMATED, ESTIMATED)


def test_the_last_release_charges_counted_output_as_an_estimate(tmp_path):
    write(path := tmp_path / "journal", is_counted=True)
    written = path.read_text()
    assert read(path) == charges(REPORTED, REPORTED)
    path.write_text(written)
    assert in_last_release(read, path) == charges(ESTIMATED, REPORTED)
    assert read(path) == charges(ESTIMATED, REPORTED)


if __name__ == "__main__":
    print(json.dumps([hold_journal.__file__, globals()[sys.argv[1]](sys.argv[2])]))
