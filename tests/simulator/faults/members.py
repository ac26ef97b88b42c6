"""Planted membership faults, such as disabling a guard in consensus/membership.py."""

from dataclasses import replace

import pytest
from tallystick_core import RaftCore, RaftMessageType, Ready
from tests.simulator.faults.planting import planted
from tests.simulator.scenes import members

from tallystick_ledger.governance.membership import Membership
from tallystick_node.consensus.actions import Persist
from tallystick_node.consensus.elections import CampaignGuard
from tallystick_node.consensus.leader_eligibility import LeaderEligibility
from tallystick_node.consensus.pending_writes import PendingWrites
from tallystick_node.consensus.raft_driver import Consensus
from tallystick_node.consensus.replica import Replica
from tallystick_node.storage import Store
from tallystick_node.throttle import Throttle


@planted(says="knows to be replaced", scene=members.a_voter_has_a_slow_kernel)
def guard_1_nodes_stand_before_they_know_who_votes(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(CampaignGuard, "is_allowed", lambda *_: True)


@planted(says="durable on . of 3 disks", scene=members.a_change_waits_for_the_kernel)
def guard_2_two_changes_are_under_way(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Consensus, "may_change_members", property(lambda self: self.may_propose))


@planted(says="durable on . of 3 disks", scene=members.a_change_waits_for_the_kernel)
def guard_3_the_core_hears_later_who_votes(patch: pytest.MonkeyPatch) -> None:
    change_members = Replica.change_members

    def change_later(replica: Replica, membership: Membership) -> None:
        replica._loop.call_later(5.0, change_members, replica, membership)

    patch.setattr(Replica, "change_members", change_later)


@planted(says="knows to be replaced", scene=members.a_candidate_hears_of_a_change)
def guard_4_a_candidate_counts_on(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(CampaignGuard, "end", lambda _: None)


@planted(says="applied another entry", scene=members.two_restart_with_old_members)
def guard_5_commit_indexes_are_not_written_with_entries(patch: pytest.MonkeyPatch) -> None:
    """Also omits them from the apply path, which would record them slightly later."""
    add = PendingWrites.add

    def add_entries_only(writes: PendingWrites, ready: Ready, _: int) -> Persist | None:
        first = vars(writes).setdefault("first", writes.commit_index)
        persist = add(writes, ready, 0)
        if persist is None or persist.hard_state is None:
            return persist
        return replace(persist, hard_state=replace(persist.hard_state, commit=first))

    patch.setattr(PendingWrites, "add", add_entries_only)
    patch.setattr(Store, "put_applied_index", lambda *_: None)


@planted(says="a leader of three nodes", scene=members.a_node_was_away_when_another_joined)
def nodes_refuse_whom_they_do_not_know(patch: pytest.MonkeyPatch) -> None:
    receive = Consensus.receive

    def receive_known(
        consensus: Consensus, peer: int, frame: bytes, now_ns: int, taken_until_ns: int = 0
    ) -> None:
        asks = RaftCore.peek(frame).msg_type == RaftMessageType.REQUEST_PRE_VOTE
        if not asks or peer in consensus.status().voters:
            receive(consensus, peer, frame, now_ns, taken_until_ns)

    patch.setattr(Consensus, "receive", receive_known)


@planted(says="was refused: NOT_LEADER", scene=members.two_nodes_become_one)
def a_node_ends_as_soon_as_it_is_removed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LeaderEligibility, "may_leave", lambda _: True)


@planted(says="has no log", scene=members.a_learner_lacks_much)
def learners_vote_at_once(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(LeaderEligibility, "is_caught_up", lambda *_: True)


@planted(says="bytes at once", scene=members.a_newcomer_copies_the_log)
def newcomers_get_the_log_at_any_rate(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Throttle, "rest_s", lambda *_: 0.0)
