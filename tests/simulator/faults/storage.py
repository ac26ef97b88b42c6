"""Planted storage faults: losing writes, or reporting them durable too early."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest
from tests.simulator.faults.planting import planted
from tests.simulator.scenes import answers, disks, elections, restores

from tallystick_admin.backup.restore import final_backup
from tallystick_admin.backup.restore import node_directory as restore
from tallystick_node.consensus.actions import Persist
from tallystick_node.consensus.persist import Persister
from tallystick_node.consensus.successors import FullDiskTransfers
from tallystick_node.peers.peer_storage import PeerStorage
from tallystick_node.storage import RecoveredState, Store, log
from tallystick_node.storage.disk_monitor import DiskMonitor
from tallystick_node.storage.disk_space import DiskSpace
from tallystick_node.storage.log import LogRows
from tallystick_node.storage.row_encoding import LogEntry
from tallystick_node.storage.sync_mark import SyncMark


@planted(says="voted for", scene=elections.a_voter_restarts)
def a_start_forgets_the_vote(patch: pytest.MonkeyPatch) -> None:
    _change_hard_state(patch, vote=0)


@planted(says="voted for", scene=elections.a_voter_restarts)
def a_start_forgets_the_term(patch: pytest.MonkeyPatch) -> None:
    _change_hard_state(patch, term=1, vote=0)


def _change_hard_state(patch: pytest.MonkeyPatch, **changed: int) -> None:
    found = Store.recovered.fget

    def forget(store: Store) -> RecoveredState:
        recovered = found(store)
        return replace(recovered, hard_state=replace(recovered.hard_state, **changed))

    patch.setattr(Store, "recovered", property(forget))


@planted(says="durable on . of 3 disks", scene=answers.all_lose_power)
def writes_are_not_synced(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LogRows, "sync", lambda _: None)


@planted(says="durable on . of 3 disks", scene=answers.all_lose_power)
def nodes_acknowledge_before_they_sync(patch: pytest.MonkeyPatch) -> None:
    put = Persister.put

    def put_and_tell(persister: Persister, work: Persist, *, has_sent: bool) -> None:
        put(persister, work, has_sent=has_sent)
        persister._loop.call_soon(persister._on_durable, work.number)

    patch.setattr(Persister, "put", put_and_tell)


@planted(says="durable on . of 3 disks", scene=disks.syncs_fail)
def a_failed_sync_is_passed_over(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(log, "fatal", lambda *_: None)


@planted(says="forgot", scene=disks.a_disk_has_lost_what_was_synced)
def a_start_ignores_the_sync_mark(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(SyncMark, "group", 0, raising=False)


@planted(says="rows are missing", scene=disks.power_fails_behind_a_checkpoint)
def checkpoints_are_written_before_a_sync(patch: pytest.MonkeyPatch) -> None:
    def write(store: Store, applied_index: int, state: Any) -> None:
        store._checkpoints.write(applied_index, state)

    patch.setattr(Store, "write_snapshot", write)


@planted(says="No space left on device", scene=disks.a_follower_has_no_room)
def followers_do_not_look_for_room(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(DiskSpace, "has_room", lambda *_: True)


@planted(says="was refused: ", scene=disks.a_leader_has_no_room)
def a_full_leader_keeps_the_lead(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(FullDiskTransfers, "is_due", lambda *_, **__: False)


@planted(says="was refused: ", scene=disks.a_full_node_leads_again)
def a_full_leader_ignores_fit_peers(patch: pytest.MonkeyPatch) -> None:
    is_due = FullDiskTransfers.is_due
    patch.setattr(
        FullDiskTransfers, "is_due", lambda *own, **_: is_due(*own, has_fit_successor=False)
    )


@planted(says="cannot start", scene=elections.nodes_restart_in_turn)
def a_start_applies_the_last_entry_twice(patch: pytest.MonkeyPatch) -> None:
    load = Store.load_snapshot

    def load_older(store: Store) -> tuple[int, bytes] | None:
        found = load(store)
        return found and (found[0] - 1, found[1])

    patch.setattr(Store, "load_snapshot", load_older)


@planted(says="refuses to start", scene=elections.a_former_leader_has_more)
def a_longer_log_leaves_rows_behind(patch: pytest.MonkeyPatch) -> None:
    add = LogRows._add_entries

    def add_only(rows: LogRows, batch: Any, entries: Sequence[LogEntry], last: int) -> int:
        return add(rows, batch, entries, min(last, entries[0].index - 1) if entries else last)

    patch.setattr(LogRows, "_add_entries", add_only)


@planted(says="no node has room", scene=disks.nobody_has_room)
def full_nodes_take_new_work(patch: pytest.MonkeyPatch) -> None:
    is_full = property(lambda _: False, lambda *_: None)
    patch.setattr(DiskMonitor, "is_full", is_full, raising=False)
    # The followers' reports of their full disks would stop the payment too.
    patch.setattr(PeerStorage, "is_needed_voter_full", lambda _: False)


@planted(says="was acknowledged", scene=restores.a_ledger_goes_on_from_all_its_logs)
def a_ledger_goes_on_from_its_longest_log(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(final_backup, "_log_end", lambda store: (0, store.last_index))


@planted(says="voted for|applied another", scene=restores.a_decision_is_used_again)
def restored_nodes_do_not_wait_for_all_others(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(restore, "mark_copy", lambda _: None)
