"""`tallystick prepare` writes bundles, and `node install` turns each into a node, once."""

import errno
import json
import os
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import Mock

import pytest
from tests.cli.admin.prepare_commands import THREE, run
from tests.cluster.nodes import until
from typer.testing import CliRunner

from tallystick import SigningKey
from tallystick.errors import TallystickError
from tallystick.profile import load_profile
from tallystick_admin import bundles, pki
from tallystick_admin.addresses import NodeAddresses
from tallystick_admin.commands import move
from tallystick_cli import app
from tallystick_cluster.layout import free_addresses
from tallystick_node.admin import key_backup
from tallystick_node.config import NodeConfig
from tallystick_node.fatal_errors import ExitCode
from tallystick_node.peers.identity import NodeIdentity

pytestmark = pytest.mark.thorough


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def error_of(line: str) -> str:
    with pytest.raises(TallystickError) as caught:
        CliRunner().invoke(app, line.split(), catch_exceptions=False)
    return str(caught.value)


def files_in(directory: str) -> dict[Path, bytes]:
    return {each: each.read_bytes() for each in Path(directory).rglob("*") if each.is_file()}


@pytest.mark.parametrize(
    ("public", "endpoints", "name"),
    [
        ("", ("a.example:7401", "b.example:7401", "c.example:7401"), "b.example"),
        ("--public LB.example", ("LB.example:7401",), "lb.example"),
        ("--public x:1 --public [::2]:2 --public x:3", ("x:1", "[::2]:2", "x:3"), "::2"),
    ],
)
def test_clients_get_the_public_addresses(public: str, endpoints: tuple, name: str) -> None:
    run(f"prepare ledger {THREE} {public}")
    client = load_profile("ledger/client")
    assert (client.endpoints, client.key) == (endpoints, None)
    assert client.read_ledger_id() == load_profile("ledger").read_ledger_id()
    names = pki.certificate_hosts(Path("ledger/keep/node-2/identity/node.pem").read_bytes())
    assert set(names) == {"node-2", *pki.DEFAULT_NAMES, "b.example", name}
    rows = [line.split("\t") for line in Path("ledger/ports.txt").read_text().splitlines()]
    assert [row[2] for row in rows if row[1] == "b.example"] == ["7401", "7501", "7601", "7701"]
    for path, content in files_in("ledger").items():
        if b"PRIVATE KEY" in content or path.suffix in {".key", ".seed"}:
            assert not path.stat().st_mode & 0o077, path


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--host a:1", "Invalid --host value: 'a:1'"),
        ("--host *.example", "Invalid --host value"),
        ("--host a --host A", "Port 7401 of a is used more than once"),
        ("--host node-2 --host node-1", "Node 1 cannot have the host name node-2"),
        (f"{THREE} --public node-1", "Node 2 cannot have the host name node-1"),
        (f"{THREE} --public x --public y", "Invalid --public values for 3 nodes"),
        (f"{THREE} --public x --public y --public X", "Invalid --public values for 3 nodes"),
        (f"{THREE} --public x:0", "Invalid --public value: 'x:0'"),
        (f"{THREE} --metrics-host x:9", "Invalid --metrics-host value"),
        (f"{THREE} --quorum 2", "Invalid genesis"),
        (f"{THREE} --operator {'ab' * 32}", "Pass --quorum"),
        (f"{THREE} --request missing.json", "missing.json"),
    ],
)
def test_invalid_options_leave_no_files(options: str, message: str) -> None:
    assert message in error_of(f"prepare ledger {options}")
    assert not files_in(".")


def test_a_ledger_is_never_overwritten() -> None:
    Path("ledger/lost+found").mkdir(parents=True)
    run("prepare ledger --host a")
    before = files_in("ledger")
    assert "ledger is not empty" in error_of("prepare ledger --host a")
    assert files_in("ledger") == before


@pytest.mark.extended
def test_a_bundle_is_installed_once_on_a_new_volume() -> None:
    (prepared,) = run("prepare ledger --host a")["nodes"]
    shutil.copy("ledger/node-1.zip", "copy.zip")
    Path("volume/lost+found").mkdir(parents=True)
    installed = run("node install ledger/node-1.zip volume")
    assert installed["fingerprint"] == prepared["fingerprint"]
    assert not Path("ledger/node-1.zip").exists()
    NodeIdentity.load(Path("volume"), NodeConfig.load(Path("volume")).raft_id)
    before = files_in("volume")
    assert "already installed" in error_of("node install copy.zip volume")
    assert files_in("volume") == before
    assert "is not empty" in error_of("node install copy.zip ledger/authority")


def test_a_damaged_or_foreign_bundle_writes_nothing() -> None:
    run("prepare ledger --host a")
    content = Path("ledger/node-1.zip").read_bytes()
    for bad in (b"", content[:-30], content.replace(b"raft_id", b"raft_ID")):
        Path("bad.zip").write_bytes(bad)
        assert "is not a node bundle" in error_of("node install bad.zip node")
    assert not Path("node").exists()
    with zipfile.ZipFile("ledger/node-1.zip", "a") as archive:
        for name in ("../outside", "identity/other", "db/SYNCED"):
            archive.writestr(name, "unwanted")
    run("node install ledger/node-1.zip node")
    assert b"unwanted" not in files_in(".").values()


@pytest.mark.extended
def test_a_founder_sends_and_receives_no_secrets() -> None:
    run("node request founder --raft-id 2")
    run("node request other --raft-id 2")
    request = "--request founder/request.json"
    assert "has no --host" in error_of(f"prepare ledger --host a {request}")
    assert "has another request" in error_of(f"prepare ledger {THREE} {request} {request}")
    Path("bad.json").write_text(Path("founder/request.json").read_text().replace("MII", "MIJ"))
    assert "is not a key request" in error_of(f"prepare ledger {THREE} --request bad.json")
    second = run(f"prepare ledger {THREE} {request}")["nodes"][1]
    install = f"node install ledger/node-2.zip --fingerprint {second['fingerprint'][:16]}"
    for option in ("", f"--fingerprint {second['fingerprint'][:15]}", f"--fingerprint {'0' * 16}"):
        assert "was not confirmed" in error_of(f"node install ledger/node-2.zip founder {option}")
    sent = Path("founder/request.json").read_bytes() + b"".join(files_in("ledger").values())
    for name in ("node-key.pem", "ledger.seed", "cosigner.seed"):
        secret = Path("founder/identity", name).read_bytes()
        assert secret not in sent
        assert secret.hex().encode() not in sent
    assert "has the keys of node 2" in error_of(f"{install} empty")
    before = files_in("other")
    assert "do not match those of node 2" in error_of(f"{install} other")
    assert "founder is not empty" in error_of("node install ledger/node-1.zip founder")
    assert files_in("other") == before
    run(f"{install} founder")
    assert "b.example" in pki.certificate_hosts(Path("keep/founder/identity/node.pem").read_bytes())


def text_of(line: str) -> str:
    return CliRunner().invoke(app, line.split(), catch_exceptions=False).stdout


def test_prepare_says_whose_each_operator_key_is() -> None:
    # The genesis sorts its operators, so low keys come before the new one.
    requested, added, *_ = sorted(SigningKey(bytes([n]) * 32).public_key.hex() for n in range(256))
    run(f"node request node --raft-id 2 --operator {requested}")
    options = f"--request node/request.json --operator {added} --quorum 2"
    shown = text_of(f"prepare ledger {THREE} {options}")
    own = load_profile("ledger").read_signer().public_key.hex()
    assert f"{own} (yours)" in shown
    assert f"{requested} (request of node 2)" in shown
    assert f"{added}\n" in shown


@pytest.mark.extended
def test_a_founder_installs_only_a_genesis_with_its_operator_key() -> None:
    own, other = (run(f"key new {each}.key")["public_key"] for each in ("own", "other"))
    run("node request node --raft-id 2 --operator own.key")
    request = json.loads(Path("node/request.json").rename("sent.json").read_text())
    Path("swapped.json").write_text(json.dumps(request | {"operator_key": other}))
    Path("stripped.json").write_text(json.dumps(request | {"operator_key": None}))
    run("node request third --raft-id 3 --operator own.key")
    for requests, message in {
        "swapped.json": "corrupted in transit",
        "sent.json": "pass --quorum",
        "sent.json --request third/request.json": "that node 2 also uses",
    }.items():
        assert message in error_of(f"prepare ledger {THREE} --request {requests}")

    def install(name: str, options: str) -> str:
        node = run(f"prepare {name} {THREE} --quorum 2 {options}")["nodes"][1]
        return f"node install {node['bundle']} node --fingerprint {node['fingerprint']}"

    before = files_in("node")
    assert f"--operator {own}" in error_of(
        install("taken", f"--request stripped.json --operator {other}")
    )
    assert files_in("node") == before
    shown = text_of(install("ledger", f"--request sent.json --operator {other} --operator {own}"))
    assert f"{own} (yours)" in shown
    first = load_profile("ledger").read_signer().public_key.hex()
    for text in (shown, text_of("genesis show node/genesis.bin")):
        assert all(each in text for each in ("3; 2 must sign", first, own, other))
    assert load_profile("node-profile").read_signer().public_key.hex() == own


@pytest.mark.extended
def test_a_preparing_founder_gets_no_second_operator_key() -> None:
    own = run("key new own.key")["public_key"]
    run(f"node request node --raft-id 1 --operator {own}")
    prepared = run("prepare ledger --host a --request node/request.json --quorum 1")
    assert (prepared["operators"], load_profile("ledger").key) == ([own], None)
    Path("node-profile").mkdir()  # somebody else's
    digits = prepared["nodes"][0]["fingerprint"]
    profile = run(f"node install ledger/node-1.zip node --fingerprint {digits}")["profile"]
    assert (profile, load_profile(profile).endpoints) == ("node/profile", ("a:7401",))


@pytest.mark.extended
def test_an_unwritable_profile_only_causes_a_warning() -> None:
    run("node request node --raft-id 1")
    (node,) = run("prepare ledger --host a --request node/request.json")["nodes"]
    for name in ("node-profile", "node/profile"):
        Path(name).touch()
    installed = run(f"node install {node['bundle']} node --fingerprint {node['fingerprint']}")
    assert (installed["profile"], installed["operator_quorum"]) == (None, 1)


def test_an_invalid_operator_key_is_refused() -> None:
    for key in ("missing.key", "00" * 32):
        assert key in error_of(f"node request node --raft-id 1 --operator {key}")
    request = json.loads(Path(run("node request node --raft-id 1")["file"]).read_text())
    for key in ("", "ab", "00" * 32, 7):
        Path("bad.json").write_text(json.dumps(request | {"operator_key": key}))
        assert "is not a key request" in error_of("prepare ledger --host a --request bad.json")


@pytest.mark.extended
def test_a_read_only_parent_only_causes_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    run("prepare ledger --host a")

    def read_only(*_: object) -> None:  # permissions would not stop root
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    line = run("node keys other --raft-id 1 --authority ca")["node"]
    run(f"genesis new genesis.bin --operator ledger/keys/operator.key --node {line}")
    monkeypatch.setattr(key_backup, "back_up_keys", read_only)
    for command in (
        "node install ledger/node-1.zip node",
        "node renew node --authority ledger/authority",
        "node keys third --raft-id 1 --authority ca",
        "node init other --raft-id 1 --genesis genesis.bin --host 1=a",
    ):
        done = CliRunner().invoke(app, command.split())
        assert done.exit_code == 0, done.output
        assert "Read-only file system. Save the keys elsewhere" in done.stderr
    run("node save-keys node stick")
    saved = {str(path.relative_to("stick")) for path in files_in("stick")}
    assert saved == set(key_backup.KEPT_FILES) - {"nodes.bin"}
    assert "is a node's directory" in error_of("node save-keys node other")


@pytest.mark.extended
def test_interrupted_installation_can_be_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    run(f"prepare ledger {THREE}")
    with monkeypatch.context() as patch:
        patch.setattr(bundles, "mark_copy", Mock(side_effect=OSError(errno.ENOSPC, "No space")))
        assert "No space" in error_of("node install ledger/node-1.zip node")
    assert "already installed" in error_of("node install ledger/node-2.zip node")
    run("node install ledger/node-1.zip node")
    run("node install ledger/node-2.zip second")
    for _ in range(2):
        run("node save-keys node stick")
    assert "keys of another node" in error_of("node save-keys second stick")


@pytest.mark.parametrize("name", ["certificate", "cosigner_key"])
def test_two_founders_cannot_share_a_key(name: str) -> None:
    paths = [Path(run(f"node request {each} --raft-id {each}")["file"]) for each in (1, 2)]
    first, second = (json.loads(each.read_text()) for each in paths)
    paths[1].write_text(json.dumps(second | {name: first[name]}))
    error = error_of(f"prepare ledger {THREE} --request {paths[0]} --request {paths[1]}")
    assert ("is not a key request" if name == "certificate" else "that node 1 also uses") in error


@pytest.mark.extended
@pytest.mark.parametrize(
    ("host", "before", "after"),
    [
        ("a", "0.0.0.0", "0.0.0.0"),
        ("a", "a", "b"),
        ("127.0.0.1", "127.0.0.1", "0.0.0.0"),
        ("localhost", "127.0.0.1", "0.0.0.0"),
    ],
)
def test_listeners_follow_a_move(host: str, before: str, after: str) -> None:
    run(f"prepare ledger --host {host}")
    run("node install ledger/node-1.zip node")
    settings = Path("node/node.toml")
    settings.write_text(settings.read_text().replace("0.0.0.0", before))
    identity, place = NodeIdentity.load(Path("node"), 1), NodeAddresses("b:7402", "b:7502")
    approved = Mock(certificate=identity.certificate_pem)
    move._install(approved, identity, NodeConfig.load(Path("node")), place)
    now = NodeConfig.load(Path("node"))
    assert (now.listen_client, now.listen_peer) == (f"{after}:7402", f"{after}:7502")
    assert (now.listen_links, now.listen_metrics) == (f"{after}:7702", "127.0.0.1:7602")


class Hosts(ExitStack):
    """Runs nodes that were prepared for several hosts, on loopback."""

    def __init__(self) -> None:
        super().__init__()
        self.addresses = {raft_id: free_addresses(2) for raft_id in (1, 2, 3)}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    @property
    def options(self) -> str:
        pairs = self.addresses.values()
        return " ".join(f"--host {client}:{peer.rpartition(':')[2]}" for client, peer in pairs)

    def start(self, *raft_ids: int) -> None:
        for raft_id in raft_ids:
            client, peer = self.addresses[raft_id]
            listen = {"CLIENT": client, "PEER": peer, "LINKS": "127.0.0.1:0", "METRICS": ""}
            variables = {f"TALLYSTICK_LISTEN_{name}": value for name, value in listen.items()}
            command = [sys.executable, "-m", "tallystick_node", f"{raft_id}/node"]
            with Path(f"{raft_id}.log").open("wb") as log:
                process = subprocess.Popen(command, env=os.environ | variables, stderr=log)
            self.callback(process.wait)
            self.callback(process.kill)
            self.processes[raft_id] = process
        for raft_id in raft_ids:
            until(lambda each=raft_id: '"serving"' in Path(f"{each}.log").read_text(), "a start")

    def lose(self, *raft_ids: int) -> None:
        for raft_id in raft_ids:
            self.processes[raft_id].kill()
            self.processes[raft_id].wait()
            shutil.rmtree(f"{raft_id}/node")


@pytest.fixture
def hosts(monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    """A running ledger with the principal alice. Node 2 has created its own keys."""
    monkeypatch.setenv("TALLYSTICK_PROFILE", "ledger")
    with Hosts() as made:
        run("node request 2/node --raft-id 2")
        prepared = run(f"prepare ledger {made.options} --request 2/node/request.json")["nodes"]
        for raft_id, bundle in zip(made.addresses, prepared, strict=True):
            shutil.copy(f"ledger/node-{raft_id}.zip", "sent.zip")
            run(f"node install sent.zip {raft_id}/node --fingerprint {bundle['fingerprint']}")
        for path in (Path("1"), *Path("1").rglob("*")):  # what Kubernetes' fsGroup does
            path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
        made.start(1, 2, 3)
        run("principal new alice")
        yield made


@pytest.mark.extended
@pytest.mark.cluster
def test_two_nodes_installed_again_cannot_outvote_the_third(hosts: Hosts) -> None:
    hosts.lose(1, 3)
    hosts.processes[2].terminate()
    hosts.processes[2].wait()
    for raft_id in (1, 3):
        run(f"node install ledger/node-{raft_id}.zip {raft_id}/node")
    hosts.start(1, 3)
    for raft_id in (1, 3):
        log = Path(f"{raft_id}.log")
        until(lambda log=log: "all of its nodes run" in log.read_text(), "the wait for all peers")
    assert run("status")["leader"] is None
    hosts.start(2)
    assert [hosts.processes[each].wait(60) for each in (1, 3)] == [ExitCode.REFUSED] * 2


@pytest.mark.extended
@pytest.mark.cluster
def test_the_key_backups_recover_a_node_and_restore_the_ledger(hosts: Hosts) -> None:
    run("key add auditor --scope audit")
    run("backup backup -k auditor")
    hosts.lose(3)
    run("node recover 3/node --keep ledger/keep/node-3 --key ledger/keys/operator.key")
    hosts.start(3)
    hosts.lose(1, 2, 3)
    shutil.rmtree("1/keep")
    shutil.copytree("ledger/keep/node-1", "1/node")
    run("restore backup --decide -k ledger/keys/operator.key --yes")
    run("restore backup 1/node 2/node 3/node")
    hosts.start(1, 2, 3)
    run("unit new USD --issuer alice")
