"""Planted consensus faults: deciding alone, trusting too much, or failing to step down."""

import asyncio

import pytest
from tests.simulator.faults.planting import planted
from tests.simulator.scenes import clocks, disks, elections, liars

from tallystick_node.consensus import leader_eligibility
from tallystick_node.consensus.actions import CheckBlocks
from tallystick_node.consensus.append_validation_queue import AppendQueue, Passes
from tallystick_node.consensus.block_check import BlockChecker
from tallystick_node.consensus.catch_up_reads import CatchUpReader
from tallystick_node.consensus.raft_driver import Consensus
from tallystick_node.consensus.replica import Replica
from tallystick_node.consensus.stale_replica import StaleReplicaGuard
from tallystick_node.peers.health_probes import PeerHealth


@planted(says="has got", scene=liars.a_leader_forges_a_payment)
def followers_take_any_block(patch: pytest.MonkeyPatch) -> None:
    def pass_all(checker: BlockChecker, check: CheckBlocks) -> None:
        checker._on_checked(check.ticket, None)

    patch.setattr(BlockChecker, "put", pass_all)


@planted(says="has got", scene=liars.a_leader_forges_a_payment)
def followers_take_any_usual_append(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(BlockChecker, "is_valid", lambda *_: True)


@planted(says="far ahead of all clocks", scene=liars.a_leader_makes_a_year_pass)
def followers_take_a_usual_append_of_any_time(patch: pytest.MonkeyPatch) -> None:
    usual = AppendQueue.fast_path_frame

    def at_any_time(
        inbox: AppendQueue, leader: int, term: int, data: bytes, _: int, passes: Passes
    ) -> object:
        return usual(inbox, leader, term, data, 2**63, passes)

    patch.setattr(AppendQueue, "fast_path_frame", at_any_time)


@planted(says="applied another entry", scene=disks.a_back_up_is_put_back)
def an_older_copy_votes(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(leader_eligibility, "is_copy", lambda _: False)


@planted(says="applied another entry", scene=disks.a_voter_is_put_back)
def an_older_copy_follows_any_leader(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(StaleReplicaGuard, "may_follow", lambda *_: True)


@planted(says="a payment took", scene=elections.nodes_restart_in_turn)
def a_node_that_stops_hands_over_last(patch: pytest.MonkeyPatch) -> None:
    hand_over, stop = Replica.transfer_leadership, Replica.stop

    async def not_yet(_: Replica) -> None:
        pass

    async def hand_over_and_stop(replica: Replica) -> None:
        await hand_over(replica)
        await stop(replica)

    patch.setattr(Replica, "transfer_leadership", not_yet)
    patch.setattr(Replica, "stop", hand_over_and_stop)


@planted(says="a payment took", scene=elections.a_leader_hands_over)
def a_leader_hands_over_to_anybody(patch: pytest.MonkeyPatch) -> None:
    def hand_over(consensus: Consensus, *_: int) -> int:
        peers = [peer.id for peer in consensus.status().peers if peer.id != consensus._raft_id]
        consensus._core.transfer_leader(peers[0])
        consensus._drain_ready()
        return peers[0]

    patch.setattr(Consensus, "transfer_leadership", hand_over)


@planted(says="a payment took", scene=clocks.a_leader_ahead_meets_the_third)
def a_leader_waits_for_a_block_that_all_refuse(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        leader_eligibility.LeaderEligibility, "_is_blocked_by_future_block", lambda *_: False
    )


@planted(says="far ahead of all clocks", scene=liars.a_leader_makes_a_year_pass)
def followers_take_a_block_of_any_time(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(leader_eligibility.LeaderEligibility, "max_accepted_time_ns", lambda _: 2**63)


@planted(says="a payment took", scene=elections.the_host_sleeps)
def missed_ticks_are_made_up_for(patch: pytest.MonkeyPatch) -> None:
    async def tick_forever(replica: Replica) -> None:
        interval_s = replica._config.raft.tick_ms / 1000
        due_s = replica._loop.time()
        while True:
            due_s += interval_s
            await asyncio.sleep(due_s - replica._loop.time())
            replica._feed_input(replica._consensus.tick)

    patch.setattr(Replica, "_tick_forever", tick_forever)


@planted(says="has the log", scene=elections.a_follower_was_long_away)
def a_leader_sends_only_what_it_has_in_memory(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(CatchUpReader, "fetch", lambda *_, **__: None)


@planted(says="a payment took", scene=disks.a_leader_has_a_slow_disk)
def a_leader_with_a_slow_disk_stays(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(PeerHealth, "is_disk_slow", lambda *_: False)
