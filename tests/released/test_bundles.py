"""Founders with different releases can start a ledger together."""

import json
import os
import subprocess

import pytest
from tests.cli.admin.prepare_commands import THREE, run
from tests.released.programs import RELEASES, TODAY, python_sources

from tallystick.profile import load_profile

pytestmark = [pytest.mark.install, pytest.mark.extended]


def test_released_requests_and_bundles_install(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    variables = os.environ | {"PYTHONPATH": python_sources(RELEASES["0.5.0"])}

    def run_old(line):
        command = [TODAY.binaries / "tallystick", *line.split(), "--json"]
        return json.loads(subprocess.check_output(command, env=variables))

    def install(bundle, directory):
        return f"node install {bundle['bundle']} {directory} --fingerprint {bundle['fingerprint']}"

    for name, prepare in {"old": run_old, "new": run}.items():
        assert "operator_key" not in run_old(f"node request {name}-2 --raft-id 2")
        prepared = prepare(f"prepare {name} {THREE} --request {name}-2/request.json")
        for number, bundle in enumerate(prepared["nodes"][:2], 1):
            profile = load_profile(run(install(bundle, f"{name}-{number}"))["profile"])
            assert profile.read_ledger_id().hex() == prepared["ledger_id"]
    run_old(install(prepared["nodes"][2], "new-3"))
