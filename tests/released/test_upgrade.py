"""The last release is upgraded to the current code, with its data."""

import shutil
import subprocess

import pytest
from tests.campaign.operator_actions import run
from tests.project.installed import paid_call, running_dev
from tests.released.programs import TODAY, build_last
from tests.released.upgrade import play

from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import stop_nodes
from tallystick_ledger.rules import NEWEST
from tallystick_node.admin.key_backup import key_backup_path

pytestmark = [pytest.mark.install, pytest.mark.cluster, pytest.mark.timeout(1200)]


@pytest.fixture(scope="module")
def release():
    return build_last()


def test_the_release_runs_its_own_code(release):
    show = "import tallystick_node as a, tallystick_core._core as b; print(a, b)"
    shown = subprocess.check_output([release.python, "-c", show], text=True)
    assert shown.count(str(release.binaries.parents[1])) == 2


def test_a_rolling_upgrade_loses_no_payment_and_can_be_restored(release, tmp_path):
    assert play(release, tmp_path) == []
    home, backup = tmp_path / "cluster", tmp_path / "backup"
    layout, profile = ClusterLayout.open(home), ("--profile", home)
    nodes = [layout.node_directory(each.raft_id) for each in layout.nodes]
    try:
        run("cluster", "up", "--dir", home)
        run("key", "add", "auditor", "--scope", "audit", *profile)
        run("backup", backup, "-k", "auditor", *profile)
        stop_nodes(layout)
        for node in nodes:
            saved = shutil.copytree(key_backup_path(node), tmp_path / node.name)
            shutil.rmtree(node)
            saved.rename(node)
        run("restore", backup, *nodes, "--decide", "--yes", "-k", home / "keys/operator.key")
        run("cluster", "up", "--dir", home)
        run("principal", "new", "later", *profile)
        assert run("rules", "show", *profile)["version"] == NEWEST
    finally:
        stop_nodes(layout)


def test_an_api_key_of_the_release_pays_the_same_after_the_upgrade(release, tmp_path):
    with running_dev(release.binaries, tmp_path) as old:
        before = paid_call(old)
    with running_dev(TODAY.binaries, tmp_path) as new:
        after = paid_call(new | {"api_key": old["api_key"]})
        assert run("rules", "show", "--profile", tmp_path / "dev")["version"] == NEWEST
    assert after["usage"]["cost"] == before["usage"]["cost"]
    assert after["tallystick"]["receipt"] > before["tallystick"]["receipt"]
