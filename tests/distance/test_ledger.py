"""A ledger with default settings works at 300 ms between its nodes, and 300 ms to its clients."""

import asyncio
import json
import os
import shutil
import socket
import subprocess
import sys
from contextlib import chdir, contextmanager
from pathlib import Path

import pytest
import tomlkit
from tests.apps.gateway.processes import ACME, MONEY, TALLYSTICK, add_parties, whose
from tests.cluster.nodes import until
from tests.distance.ledgers import FARTHEST_MS, behind_proxy, move_apart, run

from tallystick import AsyncClient, Client, InsufficientFunds, KeyFile, Signer, write_key_file
from tallystick.profile import write_profile
from tallystick.texts.address_book import load_book
from tallystick_admin.agreed_membership import agreed_membership
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_admin.node_status import all_statuses
from tallystick_cluster.commands.cluster import make_cluster
from tallystick_cluster.layout import free_addresses
from tallystick_cluster.manage import kill_node
from tallystick_ledger.genesis import Genesis
from tallystick_node.admin.join import JOINING_FILE
from tallystick_node.process_setup import launch_environment

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.fixture(scope="module")
def layout(tmp_path_factory):
    return make_cluster(tmp_path_factory.mktemp("distance") / "ledger", 3, GenesisParameters())


@pytest.fixture(scope="module")
def network(layout):
    with behind_proxy(layout) as made, chdir(layout.directory):
        add_parties(layout.directory)
        write_key_file(Path("keys/acme.key"), KeyFile(ACME, whose(Path(), "acme"), "acme"))
        run("account", "open", "--name", "savings", "--unit", "USD", "-k", "acme")
        run("key", "add", "auditor", "--scope", "audit")
        yield made


@pytest.fixture(autouse=True)
def _distance(network):
    move_apart(network)


@pytest.fixture
def acme(layout):
    return Signer(ACME, whose(layout.directory, "acme"))


@contextmanager
def silent_node():
    """Yields an address at which no handshake ever finishes."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.getsockname()[1]}"


def pay():
    """Returns the sequence number of a new payment."""
    return run("transfer", "acme.usd", "savings", "0.01 USD", "-k", "acme")["receipt"]["sequence"]


async def test_a_payment_is_read_at_every_node_and_a_refusal_is_confirmed(layout, acme):
    genesis = Genesis.decode(layout.genesis)

    async def balance_at(endpoint):
        async with AsyncClient([endpoint], genesis, tls=layout.ca_pem, signer=acme) as reader:
            return await reader.accounts.balance(before.account)

    async with AsyncClient.from_profile(layout.directory, key=acme) as client:
        before = await client.accounts.get("savings")
        with pytest.raises(InsufficientFunds):
            await client.payments.transfer("acme.usd", "savings", MONEY + 1)
        await client.payments.transfer("acme.usd", "savings", 7)
        balances = await asyncio.gather(*map(balance_at, layout.endpoints))
    assert balances == [before.available + 7] * 3


def test_a_new_client_pays_nodes_that_are_together(layout, network, acme):
    network.set_rtt(0)
    with Client.from_profile(layout.directory, key=acme) as client:
        assert client.payments.transfer("acme.usd", "savings", 1).sequence


def test_a_client_learns_its_unit_although_its_first_node_is_silent(layout, acme, tmp_path):
    for name in ("ca.pem", "genesis.bin"):
        shutil.copy(layout.directory / name, tmp_path)
    with silent_node() as silent:
        write_profile(tmp_path / "tallystick.toml", endpoints=(silent, *layout.endpoints))
        with Client.from_profile(tmp_path, key=acme) as client:
            unit = load_book(layout.directory).unit("USD")
            assert client.write_amount(MONEY, unit) == "1.00 USD"


def test_all_nodes_sign_a_receipt_and_its_names():
    sequence = pay()
    run("receipt", "acme.usd", sequence, "--out", "paid.tlog-proof", "-k", "acme")
    verified = run("verify", "paid.tlog-proof", "--genesis", "genesis.bin")
    assert (verified["cosigners"], verified["labels"]["symbol"]) == ([1, 2, 3], "USD")


def test_status_shows_all_nodes():
    nodes = run("status")["nodes"]
    assert [(each["raft_id"], each["ready"]) for each in nodes] == [(1, True), (2, True), (3, True)]
    round_trips_ms = [ms for each in nodes for ms in each["round_trips_ms"].values()]
    assert len(round_trips_ms) == 6


def test_the_operators_commands_reach_the_farthest_nodes(layout, network):
    network.set_client_rtt(FARTHEST_MS)
    with silent_node() as silent:
        endpoints = [silent, *layout.endpoints]
        assert {each.raft_id for each in all_statuses(layout.ca_pem, endpoints)} == {1, 2, 3}


def test_a_backup_has_the_last_payment(tmp_path):
    sequence = pay()
    run("backup", tmp_path / "backup", "-k", "auditor")
    assert run("restore", tmp_path / "backup")["last_sequence"] >= sequence


def test_the_archive_writer_catches_up(tmp_path):
    sequence = pay()
    command = [TALLYSTICK, "backup", tmp_path / "archive", "--follow", "-k", "auditor", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as writer:
        try:
            assert json.loads(writer.stdout.readline())["last_sequence"] >= sequence
        finally:
            writer.kill()


def test_a_node_recovers_from_a_lost_disk(layout):
    directory = layout.node_directory(2)
    run("node", "save-keys", directory, "keep/node-2")
    kill_node(layout, 2)
    shutil.rmtree(directory)
    recovered = run("node", "recover", directory)
    assert recovered["entries"] > 0


def test_a_node_joins(layout, network, tmp_path):
    """This test is the last, because it leaves a fourth member that is stopped."""
    invitation, node = tmp_path / "invitation.json", tmp_path / "node"
    ports = [address.rpartition(":")[2] for address in free_addresses(2)]
    run("node", "invite", invitation)
    joined = run("node", "join", invitation, node, "--host", ":".join(["127.0.0.1", *ports]))
    run("node", "admit", node / JOINING_FILE, joined["fingerprint"][:16])
    settings = tomlkit.parse((node / "node.toml").read_text())
    settings["listen_links"], settings["listen_metrics"] = free_addresses(2)
    (node / "node.toml").write_text(tomlkit.dumps(settings))
    network.add_node(node)

    def is_voter():
        genesis = Genesis.decode(layout.genesis)
        return 4 in agreed_membership(genesis, layout.ca_pem, layout.endpoints).voters

    command = [sys.executable, "-m", "tallystick_node", node]
    with subprocess.Popen(command, env=launch_environment(os.environ)) as process:
        try:
            until(is_voter, "node 4 votes", 120)
            kill_node(layout, 3)  # so that a majority needs the new node
            assert pay()
        finally:
            process.kill()
