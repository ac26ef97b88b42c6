"""Node processes sign epochs, delete old log and join from a snapshot, and answer as before."""

import asyncio
import os
from contextlib import ExitStack
from pathlib import Path

import pytest
from tests.cli.admin.backup_commands import ProvingPayer, client_of
from tests.cluster.archiving import AUDITOR, DAY_S, metric, publish, wait_for
from tests.cluster.nodes import Nodes, nodes_in, until
from tests.earlier_clock import earlier_clock

from tallystick import ConnectionFailed, errors
from tallystick_admin.backup.archive.files import Backup
from tallystick_cluster.manage import LOG_FILE, stop_nodes
from tallystick_cluster.membership import add_node
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.records import Transfer
from tallystick_ledger.records.kinds import Scope
from tallystick_node.admin.repair import PeerChannels
from tallystick_node.config import CONFIG_FILE
from tallystick_node.epochs.notes import SIGNED_FILE
from tallystick_node.object_store.storage import CONTENTS_FILE
from tallystick_node.peers.identity import NodeIdentity

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


async def fetch_as_peer(nodes: Nodes, index: int) -> bytes:
    """Fetches an entry from node 1, as node 2 would to repair a segment."""
    others = {1: [nodes.layout.nodes[0].peer]}
    async with PeerChannels(others, NodeIdentity.load(nodes.directory(2), 2)) as peers:
        return await peers.fetch_entry(1, index)


def pay_without_the_archive(
    nodes: Nodes, everybody: Nodes, shop: ProvingPayer, archive: Path, paid: list[int]
) -> None:
    """Pays and refunds while the files of the first days are missing, and then while they hang."""
    old = {path: path.read_bytes() for path in archive.glob("epochs/000000000[12]-*.epoch")}

    def alarms_after_a_read() -> float:
        with client_of(everybody, 3) as client, pytest.raises(ConnectionFailed):
            client.history.page(shop.till, oldest_first=True, signer=shop.signer, deadline_s=1)
        return metric(everybody, 3, 'alarms_total{kind="archive"}')

    for path in old:
        path.unlink()
    until(alarms_after_a_read, "an alarm")
    paid.append(shop.pay())
    old[archive / CONTENTS_FILE] = (archive / CONTENTS_FILE).read_bytes()
    for path in old:
        path.unlink(missing_ok=True)
        os.mkfifo(path)
    nodes.stop(1)
    nodes.start(1)
    until(lambda: nodes.events(1, "serving"), "node 1 starts without the archive")
    alarms_after_a_read()
    paid.append(shop.pay())
    with client_of(everybody) as client:
        paid.append(client.payments.refund(paid[4], 1, signer=shop.signer).sequence)
        with pytest.raises(errors.CorrectionTooLate):
            client.payments.refund(paid[0], 1, signer=shop.signer)
    for path, content in old.items():
        path.unlink()  # node 3's read still hangs when it stops
        path.write_bytes(content)


def test_a_node_stops_while_its_first_start_waits_for_the_archive(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / SIGNED_FILE)
    with nodes_in(tmp_path) as nodes:
        nodes.start(1, env={"TALLYSTICK_ARCHIVE__URL": str(tmp_path)})
        until(lambda: nodes.events(1, "looking for a snapshot in the archive"), "a start")
        nodes.stop(1)
        assert not nodes.events(1, "serving")


def test_old_log_leaves_the_nodes(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    with ExitStack() as stack:
        behind_ns = stack.enter_context(earlier_clock(160 * DAY_S))
        nodes = stack.enter_context(nodes_in(tmp_path))
        backup = Backup.create(archive, Genesis.decode(nodes.layout.genesis))
        for raft_id in nodes.raft_ids:
            with (nodes.directory(raft_id) / CONFIG_FILE).open("a") as file:
                file.write(f'\n[archive]\nurl = "{archive}"\npoll_s = 0.2\n')
        nodes.start()
        nodes.ready()
        shop = ProvingPayer(nodes)
        with client_of(nodes) as client:
            client.keys.add(AUDITOR, Scope.AUDIT)
            draft = client.draft(signer=shop.signer)
            draft.add(Transfer(shop.till, shop.shop, 1))
            stored = draft.seal()
            first = client.submit(stored).sequence
            checkpoint = client.proofs.checkpoint()
            leaf = client.proofs.receipt(shop.till, first, signer=shop.signer).leaf
        entry = asyncio.run(fetch_as_peer(nodes, 2))

        def pass_days(days: int, *raft_ids: int) -> int:
            behind_ns[0] -= days * DAY_S * 10**9
            return shop.pay(*raft_ids)

        paid = [first, pass_days(1)]
        publish(nodes, backup, 1, 2, 3)
        nodes.stop(3)
        paid += [pass_days(days, 1, 2) for days in (0, 100, 50, 1, 1, 1)]
        publish(nodes, backup, 1, 2)
        wait_for(nodes, "first_local_sequence", paid[2] + 1, 1, 2)
        nodes.stop(1, 2)  # Raft has kept the deleted entries in memory
        nodes.start()
        until(lambda: nodes.events(3, "snapshot installed"), "node 3 installs")
        nodes.ready()
        larger = add_node(nodes.layout)
        stack.callback(stop_nodes, larger)
        everybody = Nodes(larger)
        assert "snapshot installed" in (everybody.directory(4) / LOG_FILE).read_text()
        assert metric(everybody, 4, "archive_first_local_sequence") > paid[2]

        pay_without_the_archive(nodes, everybody, shop, archive, paid)
        for raft_id in (1, 3, 4):
            with client_of(everybody, raft_id) as client:
                receipt = client.proofs.receipt(shop.till, first, quorum=1, signer=shop.signer)
                assert receipt.leaf == leaf
                client.proofs.checkpoint(since=checkpoint, quorum=1)
                records = client.history(shop.till, oldest_first=True, signer=shop.signer)
                assert [each.sequence for each in records][2:] == paid
        with client_of(everybody) as client:
            assert client.submit(stored).sequence == first
        assert asyncio.run(fetch_as_peer(nodes, 2)) == entry
        assert shop.balance(shop.shop) == len(paid) - 2
        everybody.settled()
        nodes.stop()
