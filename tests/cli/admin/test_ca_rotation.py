"""The TLS authority of a running ledger is replaced without any restart."""

import asyncio
import json
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from tests.cli.admin.join_commands import pay
from tests.cluster.nodes import Nodes, identity_of, until
from typer.testing import CliRunner

from tallystick import Client, SigningKey
from tallystick.profile import write_profile
from tallystick_admin import pki
from tallystick_admin.node_recovery import PeerUnreachableError, request_over_tls
from tallystick_cli import app
from tallystick_ledger.governance.members_file import file_name
from tallystick_node.config import NodeConfig
from tallystick_node.errors import RecoveryRefusedError
from tallystick_node.peers.identity import CERTIFICATE_FILE

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


def run(nodes: Nodes, *arguments: object) -> dict[str, Any]:
    """Run `tallystick authority`."""
    words = [*map(str, arguments), "--profile", str(nodes.layout.directory), "--json"]
    done = CliRunner().invoke(app, ["authority", *words])
    assert done.exit_code == 0, (done.output, done.exception)
    return json.loads(done.stdout)


def refuse(nodes: Nodes, *arguments: object) -> str:
    words = [*map(str, arguments), "--profile", str(nodes.layout.directory)]
    done = CliRunner().invoke(app, ["authority", *words])
    assert done.exit_code != 0, done.output
    return str(done.exception)


def profile_of(nodes: Nodes, directory: Path, ca_pem: bytes) -> Path:
    """Creates a client profile as of the ledger's first day."""
    (directory / "ca.pem").write_bytes(ca_pem)
    (directory / "genesis.bin").write_bytes(nodes.layout.genesis)
    path = directory / "client.toml"
    write_profile(path, endpoints=tuple(nodes.layout.endpoints))
    return path


def use(profile: Path) -> str:
    """Queries the ledger, and returns the membership data that the client has saved."""
    with Client.from_profile(profile) as client:
        client.status(deadline_s=30.0)
        kept = profile.parent / file_name(client.ledger_id)
    return kept.read_text() if kept.exists() else '"certificates": []'


def test_ca_is_rotated_without_a_restart(changeable: Nodes, tmp_path: Path) -> None:
    nodes = changeable
    directory = nodes.layout.directory
    old, second = directory / "authority" / pki.CA_CERTIFICATE_FILE, directory / "second"
    before = nodes.layout.ca_pem
    former = identity_of(nodes.directory(2))
    assert "only certificate authority" in refuse(nodes, "end", old)

    assert {each["error"] for each in run(nodes, "add", second)["nodes"]} == {None}
    assert "still has a certificate signed by the CA" in refuse(nodes, "end", old)
    assert nodes.layout.ca_pem.startswith(before)
    first_day = profile_of(nodes, tmp_path, before)
    until(lambda: '"certificates": []' not in use(first_day), "a client knows the new authority")
    run(nodes, "renew", second)
    pay(nodes)
    run(nodes, "end", old)

    assert before not in nodes.layout.ca_pem
    nodes.kill(1)
    nodes.start(1)  # forces new connections
    pay(nodes, "LATER")
    nodes.settled()
    use(first_day)  # the profile was not edited
    (stranger := tmp_path / "stranger").mkdir()
    use(profile_of(nodes, stranger, before))  # knows the old authority only
    peers = NodeConfig.load(nodes.directory(2)).membership(former.genesis).others(2)
    # which shows that it could connect
    with pytest.raises(RecoveryRefusedError, match="node 2 is still running"):
        asyncio.run(request_over_tls(identity_of(nodes.directory(2)), peers, 3, b""))
    elsewhere = nodes.directory(2) / CERTIFICATE_FILE
    former = replace(former, ca_pem=nodes.layout.ca_pem, certificate_path=elsewhere)
    with pytest.raises(PeerUnreachableError):
        asyncio.run(request_over_tls(former, peers, 3, b""))


def test_running_client_survives_a_rapid_ca_rotation(changeable: Nodes) -> None:
    nodes, layout = changeable, changeable.layout
    old, new = layout.directory / "authority", layout.directory / "second"

    def warnings(*arguments: object) -> str:
        words = ["authority", *map(str, arguments), "--profile", str(layout.directory)]
        done = CliRunner().invoke(app, words)
        assert done.exit_code == 0, (done.output, done.exception)
        return done.stderr

    with Client(
        layout.endpoints, layout.genesis, tls=layout.ca_pem, signer=layout.operator_key
    ) as client:
        client.principals.register(SigningKey(b"1" * 32))
        assert "Wait at least 10 minutes" in warnings("add", new)
        assert "Warning" not in warnings("renew"), "clients know the first CA"
        renewed_s = time.time()
        until(lambda: time.time() > renewed_s + 1, "a new certificate would expire later")
        assert "Warning: The new CA" in warnings("renew", new)
        assert "Warning: The new CA" in warnings("end", old / pki.CA_CERTIFICATE_FILE)
        nodes.stop()
        nodes.start()
        client.principals.register(SigningKey(b"2" * 32), deadline_s=50)


def test_certificates_are_renewed_remotely(nodes: Nodes) -> None:
    """Also works under the released rules, without copying any file."""
    directories = [nodes.directory(each) for each in nodes.raft_ids]
    before = [identity_of(each).certificate_pem for each in directories]
    run(nodes, "renew")
    after = [identity_of(each).certificate_pem for each in directories]
    assert not set(before) & set(after)
    pay(nodes)
