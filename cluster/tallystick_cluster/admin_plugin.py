"""Lets the production commands act on a local cluster: see `tallystick_admin.local_cluster`."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.errors import NodeFailedError, NotReadyError
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_admin.local_cluster import CatchUpResult, LocalCluster
from tallystick_admin.node_status import POLL_S, all_statuses
from tallystick_cluster import membership
from tallystick_cluster.commands.cluster import make_cluster
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import log_tail, node_states, process_of, start_node, wait_answer
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.consensus.stale_replica import may_vote_again
from tallystick_node.peers.identity import DATABASE_DIRECTORY
from tallystick_node.storage.disk_space import RESERVE_FILE, total_bytes
from tallystick_proto.v1.ledger_pb2 import GetStatusResponse

_REKEY_TIMEOUT_S: Final = 60.0


class Plugin(LocalCluster):
    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def create(self, terms: GenesisParameters) -> Genesis:
        return Genesis.decode(make_cluster(self.directory, 3, terms).genesis)

    def operator_key(self) -> SigningKey:
        return ClusterLayout.open(self.directory).operator_key

    def statuses(self) -> list[GetStatusResponse]:
        layout = ClusterLayout.open(self.directory)
        return all_statuses(layout.ca_pem, layout.endpoints)

    def sync_after_move(self, raft_id: int) -> None:
        membership.sync_after_move(ClusterLayout.open(self.directory), raft_id)

    def sync_after_restore(self, backup: Backup) -> None:
        layout = ClusterLayout.open(self.directory)
        if layout.ledger_id == backup.genesis.ledger_id:
            membership.sync_after_restore(layout, backup)

    def wait_for_new_keys(self, raft_id: int, join_file: Path) -> bool:
        layout = ClusterLayout.open(self.directory)
        deadline_s = time.monotonic() + _REKEY_TIMEOUT_S
        while join_file.exists():
            if process_of(layout, raft_id) is None:
                return False
            if time.monotonic() > deadline_s:
                raise NotReadyError(
                    f"timed out waiting for node {raft_id} to switch to its new keys"
                )
            time.sleep(POLL_S)
        return wait_answer(layout, raft_id)

    def catch_up(self, raft_id: int, on_copied: Callable[[int, int], None]) -> CatchUpResult:
        layout = ClusterLayout.open(self.directory)
        if process_of(layout, raft_id) is None:  # a running shop restarts its nodes
            start_node(layout, raft_id)
        directory = layout.node_directory(raft_id)
        while process_of(layout, raft_id) is not None:
            may_vote = may_vote_again(directory)  # first, so that the statuses are not older
            states = {each.raft_id: each.status for each in node_states(layout)}
            there = [each for each in states.values() if each is not None]
            own = states[raft_id]
            copied = 0 if own is None else own.applied_index
            on_copied(copied, max((each.commit_index for each in there), default=0))
            if own is not None and may_vote:
                files = (directory / DATABASE_DIRECTORY).rglob("*")
                data = (each for each in files if each.is_file() and each.name != RESERVE_FILE)
                return CatchUpResult(len(there), copied, total_bytes(data))
            time.sleep(POLL_S)
        raise NodeFailedError(f"node {raft_id} exited: {log_tail(layout, raft_id)}")
