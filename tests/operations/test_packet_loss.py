"""A payout crosses real TCP connections that lose 1 % of their packets at 150 ms."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.operations, pytest.mark.extended]


def test_a_payout_on_lossy_links_disturbs_neither_leader_nor_gateway(tmp_path):
    command = ["unshare", "--net", sys.executable, "-m", "tests.distance.packet_loss"]
    output = subprocess.check_output([*command, tmp_path, "25000"], cwd=Path(__file__).parents[2])
    seen = json.loads(output.splitlines()[-1])
    assert seen["dropped_packets"] > 30
    assert seen["elections"] == 0
    assert set(seen["statuses"]) == {200}
