"""What a user's own tests and programs do with the development ledger."""

import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

from tallystick_cluster import testing

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

_UNCLOSED_WATCH = """
import sys
from tallystick import Client
client = Client.from_profile(sys.argv[1], key="acme")
watch = client.history.watch("acme.USD", from_sequence=1)
next(watch)
"""


@pytest.fixture(scope="module")
def ledger(tmp_path_factory):
    with testing.running(tmp_path_factory.mktemp("dev")) as running:
        yield running


def test_the_manual_provokes_an_unknown_outcome(ledger, tmp_path):
    guide = (Path(__file__).parents[2] / "docs/guides/sdk.md").read_text()
    (program,) = (
        x for x in re.findall(r"```python\n(.*?)```", guide, re.DOTALL) if "frozen()" in x
    )
    with ledger.client() as client:
        before = client.accounts.balance("acme.USD")
        (tmp_path / "example.py").write_text(program)
        runpy.run_path(str(tmp_path / "example.py"))["test_an_unknown_outcome"](ledger)
        assert client.accounts.balance("acme.USD") == before - 2


@pytest.mark.parametrize("ending", ["", "client.close()"])
def test_a_program_with_an_unclosed_watch_exits(ledger, ending):
    command = [sys.executable, "-c", _UNCLOSED_WATCH + ending, ledger.directory]
    ran = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    assert (ran.returncode, ran.stderr) == (0, "")
