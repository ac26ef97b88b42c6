"""A ledger with one node and three operators, `a`, `b` and `c`, whose commands run in process."""

import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path

import pytest
from tests.cluster.nodes import until
from typer.testing import CliRunner

from tallystick.errors import TallystickError
from tallystick.keys.keyfile import read_key_file
from tallystick.profile import write_profile
from tallystick_cli import app
from tallystick_cluster.layout import free_addresses


class Founders:
    """Each party has a directory with its profile. A runs the node, and holds the CA."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.stderr = ""

    def _invoke(self, party: str, line: str):
        (self.directory / party).mkdir(exist_ok=True)
        with chdir(self.directory / party):
            done = CliRunner().invoke(app, [*shlex.split(line), "--json"])
        self.stderr = done.stderr
        return done

    def run(self, party: str, line: str) -> dict:
        done = self._invoke(party, line)
        assert done.exit_code == 0, (done.output, done.exception)
        return json.loads(done.stdout)

    def error_of(self, party: str, line: str) -> str:
        error = self._invoke(party, line).exception
        assert isinstance(error, TallystickError), error
        return f"{error.details} {error.advice}"

    def sign_all(self, party: str) -> None:
        for each in self.run(party, "proposal list")["orders"]:
            self.run(party, f"proposal sign {each['number']}-{each['fingerprint']}")

    def key(self, file: str):
        return read_key_file(self.directory / file).key

    def public_key(self, file: str) -> str:
        return self.key(file).public_key.hex()

    def scopes(self) -> dict[str, str]:
        """Returns the scope of each active key of an operator."""
        return {x["public_key"]: x["scope"] for x in self.run("b", "provider list")["keys"]}

    def give_profile(self, party: str, key: str | None = "operator.key") -> None:
        shutil.copytree(self.directory / "a/client", self.directory / party, dirs_exist_ok=True)
        write_profile(
            self.directory / party / "tallystick.toml", endpoints=(self.address,), key=key
        )

    def request(self, party: str, raft_id: int) -> tuple[str, str]:
        """Asks to join, and returns the path and the fingerprint of the request."""
        self.run(party, "key new operator.key")
        options = f"--genesis ../a/genesis.bin --host {host()} --operator operator.key"
        made = self.run(party, f"node request node --raft-id {raft_id} {options}")
        return f"../{party}/{made['file']}", made["fingerprint"]


def host() -> str:
    client, peer = free_addresses(2)
    return f"{client}:{peer.rpartition(':')[2]}"


@contextmanager
def founded(directory: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Founders]:
    monkeypatch.setenv("HOME", str(directory))
    monkeypatch.delenv("TALLYSTICK_PROFILE", raising=False)
    made, place = Founders(directory), host()
    made.address = place.rpartition(":")[0]
    keys = (made.run(each, "key new operator.key")["public_key"] for each in "bc")
    made.run(".", f"prepare a --host {place} --quorum 2 --operator {' --operator '.join(keys)}")
    made.run(".", "node install a/node-1.zip node-1")
    settings = directory / "node-1/node.toml"
    text = re.sub("listen_(links|metrics) = .*", "", settings.read_text())
    settings.write_text(text)
    for party in "bc":
        made.give_profile(party)
    command = [sys.executable, "-m", "tallystick_node", settings.parent]
    with (directory / "node.log").open("w") as log, subprocess.Popen(command, stderr=log) as node:
        try:
            until(lambda: made._invoke("a", "proposal list").exit_code == 0, "the node")
            yield made
        finally:
            node.kill()
