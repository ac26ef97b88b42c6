"""The last release is upgraded to the current code, with its data."""

import subprocess

import pytest
from tests.project.installed import paid_call, running_dev
from tests.released.programs import TODAY, build_last
from tests.released.upgrade import play

pytestmark = [pytest.mark.install, pytest.mark.cluster, pytest.mark.timeout(1200)]


@pytest.fixture(scope="module")
def release():
    return build_last()


def test_the_release_runs_its_own_code(release):
    show = "import tallystick_node as a, tallystick_core._core as b; print(a, b)"
    shown = subprocess.check_output([release.python, "-c", show], text=True)
    assert shown.count(str(release.binaries.parents[1])) == 2


def test_a_rolling_upgrade_loses_no_payment(release, tmp_path):
    assert play(release, tmp_path) == []


def test_an_api_key_of_the_release_pays_the_same_after_the_upgrade(release, tmp_path):
    with running_dev(release.binaries, tmp_path) as old:
        before = paid_call(old)
    with running_dev(TODAY.binaries, tmp_path) as new:
        after = paid_call(new | {"api_key": old["api_key"]})
    assert after["usage"]["cost"] == before["usage"]["cost"]
    assert after["tallystick"]["receipt"] > before["tallystick"]["receipt"]
