"""The example gRPC service works outside the repository. `make lint` also checks its types."""

import shutil
import subprocess
import sys

import pytest
from tests.manual import DOCS

pytestmark = pytest.mark.thorough


@pytest.fixture
def run_in_copy(tmp_path):
    copy = shutil.copytree(DOCS / "examples/grpc_service", tmp_path / "service")

    def run(*words):
        command = [sys.executable, "-m", *words]
        ran = subprocess.run(command, cwd=copy, capture_output=True, text=True, check=False)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    return run


@pytest.mark.cluster
def test_its_tests_pass(run_in_copy, tmp_path):
    assert "9 passed" in run_in_copy("pytest", f"--basetemp={tmp_path / 'ledgers'}")


def test_mypy_finds_the_sdk_after_make_build(run_in_copy):
    program = "import tallystick, tallystick_cluster.testing, tallystick_ledger"
    run_in_copy("mypy", "--follow-imports=skip", "-c", program)


@pytest.mark.extended
def test_it_passes_strict_mypy_without_the_repositorys_settings(run_in_copy):
    run_in_copy("mypy", "--strict", ".")
