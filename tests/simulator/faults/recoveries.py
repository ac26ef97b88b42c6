"""Planted recovery faults: emptied nodes vote too early, or peers accept any incarnation."""

import pytest
from tests.simulator.faults.planting import planted
from tests.simulator.scenes import absent_nodes, recoveries

from tallystick_admin import node_recovery
from tallystick_node.peers.incarnations import Incarnations
from tallystick_node.storage import Store


@planted(says="applied another entry", scene=recoveries.an_emptied_node_is_asked_to_elect)
def an_emptied_node_votes_at_once(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(node_recovery, "mark_copy", lambda _: None)


@planted(says="applied another entry", scene=recoveries.a_lost_disk_is_found_again)
def old_incarnations_are_heard(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Incarnations, "matches_recovery", lambda *_: True)
    patch.setattr(Store, "pin_incarnation", lambda _, __, incarnation: incarnation)


@planted(
    says="applied another entry",
    scene=absent_nodes.a_copy_has_missed_the_recovery_of_the_absent_node,
)
def recoveries_are_not_reported_to_peers(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("tallystick_node.consensus.replica.recovery_number", lambda _: 0)
