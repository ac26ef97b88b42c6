"""Three nodes that have a signed log and sign its epochs, as the backup's client sees them."""

from dataclasses import replace
from functools import cache
from types import SimpleNamespace

import pytest
from tests.differential.builders import raw
from tests.ledger.governance import membership_history as members

from tallystick.errors import ConnectionFailed
from tallystick_admin.backup.archive.files import blocks_from
from tallystick_ledger.cited_payments import Postings
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_node import limits
from tallystick_node.applying.applied_rows import encode_applied
from tallystick_node.epochs.builder import EpochBuilder
from tallystick_node.epochs.notes import sign_epoch


@pytest.fixture
def short_epochs(monkeypatch):
    """Epoch N ends with block 4N - 1, and every third has a snapshot, starting with the first."""
    monkeypatch.setattr(limits, "EPOCH_RECORD_BITS", 2)
    monkeypatch.setattr(limits, "SNAPSHOT_EVERY_NS", 10_000_000)


@cache
def _log(count):
    ledger = members.Ledger()
    for _ in range(count):
        ledger.send(members.NODES[1].ledger, raw.tick())
    return ledger


class FakeLedger:
    """`size` is the number of blocks so far, and `verified` each node's last epoch."""

    MAX_SIZE = 48

    def __init__(self, size, ledger=None):
        ledger = ledger or _log(self.MAX_SIZE)
        self.genesis, self.log, self.checkpoints = ledger.genesis, ledger.blocks, ledger.checkpoints
        self.size, self.reports, self.decisions = size, 0, ()
        self.proofs, self.node_history = self, History.from_genesis(self.genesis)
        self.endpoints, self.verified = ["1", "2", "3"], dict.fromkeys("123", 99)
        builder = EpochBuilder(self.genesis, None, keep=False)
        self.built, self._rows, self.allows_short_logs = [], {}, False
        for block in self.log:
            self.built += filter(None, [builder.cut_before(block)])
            self._rows[block] = encode_applied(builder.add(block, Postings().of(block)))

    def rules(self, **_):
        nodes = [SimpleNamespace(role="", address=x, tree_size=self.size) for x in self.endpoints]
        return SimpleNamespace(version=1, nodes=nodes)

    def members(self, **_):
        return MembersFile(self.genesis)

    def node_restorations(self, _):
        return self.decisions

    def checkpoint(self, **_):
        pass

    def blocks(self, sequence, **_):
        return [(x, self._rows.get(x, b"")) for x in blocks_from(self.log[: self.size], sequence)]

    def notes(self, size, *, endpoints, **_):
        return [self.checkpoints[size - 1] for _ in endpoints]

    def report_backup(self, **_):
        self.reports += 1

    def sign(self, raft_id, built):
        identity = SimpleNamespace(
            genesis=self.genesis,
            restorations=self.decisions,
            member=self.node_history.newest.members[raft_id],
            cosigner_key=members.NODES[raft_id].cosigner,
        )
        place = (built.summary.blocks + 1, ((1, 1),))
        return sign_epoch(identity, built.number, built.summary, built.root, *place)

    def epoch_signature(self, number, *, endpoint):
        if (verified := self.verified[endpoint]) is None:
            raise ConnectionFailed("The node is down.")
        signed = self.sign(int(endpoint), self.built[number - 1])
        content = replace(signed, allows_short_logs=self.allows_short_logs).encode()
        return content if number <= verified else b"", verified
