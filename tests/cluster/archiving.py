"""Helpers for node processes that delete old log."""

import urllib.request

from tests.cluster.nodes import Nodes, until
from tests.node.archive_tools import archive_once

from tallystick import Client, Signer
from tallystick_admin.backup.archive.files import Backup
from tallystick_ledger.ids import operator_principal
from tallystick_ledger.signing.keys import SigningKey

DAY_S = 86_400
AUDITOR = SigningKey(b"\x63" * 32)


def metric(nodes: Nodes, raft_id: int, name: str) -> float:
    with urllib.request.urlopen(
        f"http://{nodes.layout.nodes[raft_id - 1].metrics}/metrics"
    ) as page:
        lines = page.read().decode().splitlines()
    return next(float(x.split()[1]) for x in lines if x.startswith(f"tallystick_{name} "))


def wait_for(nodes: Nodes, name: str, at_least: int, *raft_ids: int) -> None:
    until(lambda: all(metric(nodes, x, f"archive_{name}") >= at_least for x in raft_ids), name)


def publish(nodes: Nodes, backup: Backup, *raft_ids: int) -> None:
    layout = nodes.layout
    auditor = Signer(AUDITOR, operator_principal(layout.ledger_id, 0))
    with Client(layout.endpoints, layout.genesis, tls=layout.ca_pem, signer=auditor) as client:
        nodes.leader(*raft_ids)
        ends = lambda: {nodes.must_say(each).applied_index for each in raft_ids}  # noqa: E731
        until(lambda: len(ends()) == 1, "all nodes have the log")
        for name in ("verified_epoch", "signed_epoch"):
            archive_once(client, backup)
            wait_for(nodes, name, backup.contents.epoch.number, *raft_ids)
