"""The keys, backups and directories of three nodes that do not run."""

import time
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import cache
from unittest.mock import patch

import pytest
from tests.differential.builders import raw, raw_proposals
from tests.ledger.governance import membership_history as members
from tests.node.archive_tools import archive_once
from tests.node.backups.fake_ledger import FakeLedger
from tests.node.backups.in_process import decided
from tests.node.backups.verification import FAST
from tests.node.store_tools import append

from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick_admin import pki
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.copying import back_up
from tallystick_admin.backup.restore.node_directory import check_directory, restore_node
from tallystick_ledger.governance.members_file import MembersFile
from tallystick_ledger.ids import NO_ID
from tallystick_node import limits
from tallystick_node.epochs.table_file import clear_cache
from tallystick_node.peers.identity import NodeIdentity, initialise
from tallystick_node.storage import LogEntry, Store

_SETTINGS = """
listen_client = "127.0.0.1:1"
listen_peer = "127.0.0.1:2"
nodes.1 = { client = "127.0.0.1:1", peer = "127.0.0.1:2" }
nodes.2 = { client = "127.0.0.1:3", peer = "127.0.0.1:4" }
nodes.3 = { client = "127.0.0.1:5", peer = "127.0.0.1:6" }
"""


@cache
def _certified_genesis():
    genesis, now_ns = members.genesis_of(), time.time_ns()
    ca = pki.make_ca(now_ns=now_ns)
    issued = {x: pki.issue_node_certificate(ca, x, now_ns=now_ns) for x in members.NODES}
    nodes = [
        replace(x, transport_identity=issued[x.raft_id].transport_identity) for x in genesis.nodes
    ]
    return replace(genesis, nodes=nodes), issued


@cache
def _history():
    ledger = members.Ledger(genesis=_certified_genesis()[0])
    for _ in range(10):
        ledger.send(members.NODES[1].ledger, raw.tick())
    ledger.invite(4)
    step = ledger.step(members.LEARNER, 4, 1, (1, 2, 3))
    ledger.send(members.OPERATORS[0], raw_proposals.quorum(2))
    return ledger, step


@cache
def _daily_history():
    ledger = members.Ledger(genesis=_certified_genesis()[0])
    for day in range(1, 21):
        with patch.object(members, "START_MS", 1_600_000_000_000 + day * 86_400_000):
            ledger.send(members.OPERATORS[0], raw.refund(3, 1) if day == 19 else raw.tick())
    return ledger, None


class Group(FakeLedger):
    """Ten blocks have one record each. Node 4 joins with block 12, and 13 raises the quorum to 2.

    Epochs end with blocks 3, 7 and 10, and each has a snapshot.
    """

    def __init__(self, folder, history=_history):
        (ledger, self.step), self._credentials = history(), _certified_genesis()[1]
        super().__init__(0, ledger)
        self.folder, self.path, self.steps = folder, folder / "backup", ()

    def members(self, **_):
        return MembersFile(self.genesis, self.steps)

    def back_up(self, size, *, is_archive=False):
        backup = Backup(self.path) if self.path.exists() else Backup.create(self.path, self.genesis)
        self.size = size
        if is_archive:
            archive_once(self, backup)
        elif size:
            with closing(BackupWriter(backup)) as writer:
                back_up(self, backup, writer, FAST)
        return backup

    def home(self, raft_id):
        return self.folder / f"node-{raft_id}"

    def keys(self, raft_id, keep_days=None):
        """Returns the node's directory, after writing its settings and any missing keys."""
        home, node = self.home(raft_id), members.NODES[raft_id]
        if not home.exists():
            pki.write_node_credentials(home / "identity", self._credentials[raft_id])
            for name, seed in zip(("ledger", "cosigner"), node.seeds, strict=True):
                (home / f"identity/{name}.seed").write_bytes(seed)
        archive = f'[archive]\nurl = "../backup"\nkeep_days = {keep_days}' if keep_days else ""
        (home / "node.toml").write_text(f"raft_id = {raft_id}{_SETTINGS}{archive}")
        return home

    @contextmanager
    def store(self, raft_id):
        home = self.home(raft_id)
        with closing(Store.open(home / "db", NodeIdentity.load(home, raft_id))) as store:
            yield store

    def run_node(self, raft_id, blocks, *, term=1, commit=0):
        """Appends a term's empty entry and its blocks to a node, which is created if necessary."""
        if not self.home(raft_id).exists():
            initialise(self.keys(raft_id), self.genesis.encode(), raft_id)
        with self.store(raft_id) as store:
            numbered = enumerate([b"", *blocks], store.last_index + 1)
            append(store, [LogEntry(index, term, x) for index, x in numbered], commit, term)

    def restore(self, raft_id, keep_days=None, **options):
        """Creates a node from the backup, by a decision for its end."""
        home, backup = self.keys(raft_id, keep_days), Backup(self.path)
        check_directory(home, backup, raft_id)
        return restore_node(home, backup, raft_id, [self.decision()], **options)

    def decision(self):
        return decided(members.OPERATORS[0], Backup(self.path))

    def blocks_of(self, raft_id):
        """Returns the blocks after a node's base."""
        with self.store(raft_id) as store:
            return [x for _, x in store.payloads(store.base_index + 1, store.last_index + 1)]


def retimed(block):
    """Returns a valid block of another log: it is one nanosecond later."""
    return block[:8] + bytes([block[8] + 1]) + block[9:]


@pytest.fixture
def group(tmp_path, monkeypatch, disks):
    monkeypatch.setattr(limits, "EPOCH_RECORD_BITS", 2)
    monkeypatch.setattr(limits, "SNAPSHOT_EVERY_NS", 1)
    clear_cache()
    yield Group(tmp_path)
    assert not any(each.is_open for each in disks.databases)


@pytest.fixture
def daily(tmp_path, monkeypatch):
    """A group with 20 records on 20 days. Epoch N has record N, and record 19 cites record 3.

    Epochs 1 and 15 have snapshots, so a node with two days copies epochs 14 and 15.
    """
    monkeypatch.setattr("os.fsync", lambda _: None)
    monkeypatch.setattr("tallystick_node.storage.disk_space.RESERVE_STEP_BYTES", 4_096)
    monkeypatch.chdir(tmp_path)
    write_key_file(tmp_path / "operator.key", KeyFile(members.OPERATORS[0], NO_ID))
    clear_cache()
    return Group(tmp_path, _daily_history)
