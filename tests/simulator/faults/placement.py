"""Planted faults that make a distant ledger slow, or its leadership unstable."""

from dataclasses import replace

import pytest
from tests.simulator.faults.planting import planted
from tests.simulator.scenes import distance, preferences

from tallystick import limits
from tallystick.transport.send_window import SendWindow
from tallystick_node.consensus import preferred_leader
from tallystick_node.consensus.leader_eligibility import LeaderEligibility
from tallystick_node.consensus.preferred_leader import PreferredLeader
from tallystick_proto.transport import pacing


@planted(says="the median payment took", scene=distance.many_payments_overlap, rtt_ms=150)
def each_block_waits_for_the_last(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(pacing, "MAX_DEPTH", 1)


@planted(says="a payment took", scene=distance.refusals_share_a_client_with_payments, rtt_ms=300)
def refusals_stay_in_the_window(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(SendWindow, "park", lambda *_: None)


@planted(says="was discarded", scene=distance.a_read_takes_longer_than_an_attempt)
def a_retry_cancels_the_earlier_read(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(limits, "LATE_RESPONSE_S", 0.0)


@planted(says="leadership moved", scene=preferences.each_node_prefers_the_next)
def one_setting_moves_the_leader(patch: pytest.MonkeyPatch) -> None:
    def observe(tracker: PreferredLeader, reports: dict, *_: float) -> None:
        tracker.successor = lambda _: tracker.own if tracker.own in reports else 0

    own_preference = LeaderEligibility._own_preference

    def remember(node: LeaderEligibility) -> object:
        node._preferred.own = node.preferred_leader
        return own_preference(node)

    patch.setattr(PreferredLeader, "observe", observe)
    patch.setattr(LeaderEligibility, "_own_preference", remember)


@planted(says="leadership moved", scene=preferences.the_preferred_node_is_unfit)
def an_unfit_node_is_preferred(patch: pytest.MonkeyPatch) -> None:
    own = LeaderEligibility._own_preference
    patch.setattr(
        LeaderEligibility, "_own_preference", lambda node: replace(own(node), is_fit=True)
    )


@planted(says="leadership moved", scene=preferences.the_preferred_node_keeps_crashing)
def failures_of_the_preferred_node_are_forgotten(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(preferred_leader, "PREFERRED_FIRST_WAIT_S", 0.0)
