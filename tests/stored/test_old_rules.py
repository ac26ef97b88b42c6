"""A shop of 0.12.0 keeps its rules, lists their upgrade as a problem, and is cured as printed."""

import json
import subprocess

import pytest
from tests.apps.console.conftest import eventually
from tests.released.programs import TODAY
from tests.stored.test_defaults import check_bills, shop, stored

__all__ = ["shop", "stored"]

pytestmark = pytest.mark.cluster
COMMAND = "tallystick rules upgrade"


def output(line):
    """Runs a command as a process, because it needs the shop's earlier boot clock too."""
    program, *words = line.split()
    done = subprocess.run([TODAY.binaries / program, *words], capture_output=True, check=False)
    return done.returncode, " ".join(done.stdout.decode().split())


def test_the_printed_command_upgrades_the_shop(shop):
    assert json.loads(output("tallystick rules show --json")[1])["version"] == 3
    code, said = output("tallystick status --check")
    assert (code, f"`{COMMAND}`" in said) == (1, True)
    eventually(lambda: COMMAND in output("tallystick gateway status")[1])

    assert output(COMMAND)[0] == 0
    assert json.loads(output("tallystick rules show --json")[1])["version"] == 5
    assert COMMAND not in output("tallystick status --check")[1]
    eventually(lambda: COMMAND not in output("tallystick gateway status")[1])
    check_bills(shop, "--rebuild")
    assert shop.call("cleo").status_code == 200
