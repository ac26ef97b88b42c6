"""Runs the commands that prepare a ledger for three hosts."""

import json

from typer.testing import CliRunner

from tallystick_cli import app

THREE = "--host a.example --host b.example --host c.example"


def run(line: str) -> dict:
    done = CliRunner().invoke(app, [*line.split(), "--json"])
    assert done.exit_code == 0, done.output
    return json.loads(done.stdout)
