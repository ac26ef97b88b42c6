"""A provider on another machine joins the ledger by exchanging a single file."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from tests.cli.admin.join_commands import pay, run
from tests.cluster.nodes import Nodes, until
from typer.testing import CliRunner

from tallystick_admin import pki
from tallystick_admin.agreed_membership import newest_status
from tallystick_cli import app
from tallystick_cluster.layout import free_addresses
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_node.admin.join import JOINING_FILE, JoinFile
from tallystick_node.fatal_errors import ExitCode
from tallystick_node.process_setup import launch_environment

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


class Provider:
    """Another machine, with one node."""

    def __init__(self, directory: Path) -> None:
        self.node = directory / "node"
        self.client, self.peer = free_addresses(2)
        ports = [address.rpartition(":")[2] for address in (self.client, self.peer)]
        self.host = ":".join(["127.0.0.1", *ports])
        self.environment = launch_environment(os.environ) | {
            "TALLYSTICK_LISTEN_CLIENT": self.client,
            "TALLYSTICK_LISTEN_PEER": self.peer,
            "TALLYSTICK_LISTEN_LINKS": "127.0.0.1:0",
            "TALLYSTICK_LISTEN_METRICS": free_addresses(1)[0],
        }
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> "subprocess.Popen[bytes]":
        command = [sys.executable, "-m", "tallystick_node", str(self.node)]
        with (self.node.parent / "node.log").open("ab") as log:
            self.process = subprocess.Popen(command, env=self.environment, stdout=log, stderr=log)
        return self.process

    def log(self) -> str:
        return (self.node.parent / "node.log").read_text()


@pytest.fixture
def provider(tmp_path: Path) -> Iterator[Provider]:
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    made = Provider(elsewhere)
    yield made
    if made.process is not None:
        made.process.kill()
        made.process.wait()


def voters(nodes: Nodes) -> frozenset[int]:
    layout = nodes.layout
    rows = newest_status(layout.ca_pem, layout.endpoints).nodes
    return Membership.from_rows(Genesis.decode(layout.genesis), rows).voters


def test_a_provider_joins_and_is_part_of_the_majority(
    changeable: Nodes, provider: Provider
) -> None:
    nodes, profile = changeable, ("--profile", changeable.layout.directory)
    invitation = provider.node.parent / "invitation.json"
    assert run("invite", invitation, *profile)["raft_id"] == 4
    answer = run("join", invitation, provider.node, "--host", provider.host)

    assert provider.start().wait(60) == ExitCode.REFUSED
    assert "this node has not been admitted yet" in provider.log()

    # With the CA key but no operator key, the node gets no further than this.
    sent = provider.node.parent / "sent.json"
    certify(nodes, provider, sent)
    provider.start()
    until(lambda: "peer refuses this node" in provider.log(), "the others refuse it")
    assert voters(nodes) == {1, 2, 3}

    run("admit", sent, answer["fingerprint"][:16], *profile)
    until(lambda: voters(nodes) == {1, 2, 3, 4}, "node 4 votes")

    leader = nodes.must_say(1).leader.raft_id
    nodes.kill(next(each for each in (2, 3) if each != leader))
    assert pay(nodes) == 2  # three of four have to agree


def certify(nodes: Nodes, provider: Provider, sent: Path) -> None:
    """Issues a node a valid certificate without a proposal that invites it, and saves the file."""
    path, authority = (
        provider.node / JOINING_FILE,
        pki.read_ca(nodes.layout.directory / "authority"),
    )
    sent.write_text(path.read_text())
    answer = JoinFile.parse(path.read_text())
    certificate = pki.grant_certificate(
        authority, 4, answer.certificate, now_ns=time.time_ns(), names=["127.0.0.1"]
    )
    path.write_text(replace(answer, certificate=certificate).text)


def test_one_of_two_operators_cannot_admit_a_node(changeable: Nodes, provider: Provider) -> None:
    """The CA key is not enough either. The second operator signs the same file."""
    nodes, directory = changeable, changeable.layout.directory
    profile = ("--profile", str(directory))
    for words in (
        ("principal", "new", "second", "--type", "operator"),
        ("rules", "quorum", "2"),
    ):
        done = CliRunner().invoke(app, [*words, *profile])
        assert done.exit_code == 0, (done.output, done.exception)
    invitation, sent = (provider.node.parent / name for name in ("invitation.json", "sent.json"))
    run("invite", invitation, *profile)
    fingerprint = run("join", invitation, provider.node, "--host", provider.host)["fingerprint"]
    approved = run("admit", provider.node / JOINING_FILE, fingerprint, *profile)
    assert approved == {
        "fingerprint": JoinFile.parse(
            (provider.node / JOINING_FILE).read_text()
        ).approval_fingerprint,
        "raft_id": 4,
        "addresses": f"{provider.peer} {provider.client}",
        "missing_signatures": 1,
        "waiting": [],
    }
    sent.write_text((provider.node / JOINING_FILE).read_text())
    provider.start()
    until(lambda: "peer refuses this node" in provider.log(), "the others refuse it")
    assert voters(nodes) == {1, 2, 3}
    run("admit", sent, fingerprint, *profile, "-k", "second")
    until(lambda: voters(nodes) == {1, 2, 3, 4}, "node 4 votes")
