"""The pause of a leader that has stepped down."""

import pytest
from tests.node.consensus_tools import NODES, Net

from tallystick_node.consensus import raft_driver
from tallystick_node.consensus.actions import Role


@pytest.mark.parametrize("stalls", [[True], [False], [True, False], [False, True]])
@pytest.mark.parametrize("has_successor", [False, True])
def test_only_a_stall_without_a_successor_has_a_short_pause(stalls, has_successor) -> None:
    net = Net()
    leader = net.elect()
    net.cut_off = set() if has_successor else set(NODES)
    for has_stalled in stalls:
        leader.shell.step_down(has_stalled=has_stalled)
    ticks = 0
    while leader.shell.sits_out_elections:
        net.tick()
        ticks += 1
    assert ticks == (40 if all(stalls) and not has_successor else 100)


def test_stepped_down_leader_is_reelected_without_successor(monkeypatch) -> None:
    monkeypatch.setattr(raft_driver, "pick_successor", lambda *_: 0)
    net = Net()
    leader = net.elect()
    for shell in net.others(leader):
        shell.hold_checks = True
    made = leader.propose()
    for _ in range(55):  # the followers get heartbeats but check nothing
        leader.shell.tick()
        net.settle()
    roles = [leader.shell.role]
    for _ in range(40):  # only the leader's time passes: no election
        leader.shell.tick()
        net.settle()
    roles.append(leader.shell.role)
    assert roles == [Role.FOLLOWER, Role.LEADER]
    for shell in net.others(leader):
        shell.hold_checks = False
        while shell.checks:
            shell.answer_check()
    net.tick(5)
    assert leader.blocks == [made]
    assert leader.shell.may_propose
