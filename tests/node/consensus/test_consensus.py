"""The consensus shell without I/O: verify before step, durability, clocks, silence."""

import random

import pytest
from tests.node.consensus.frames import peer_frame
from tests.node.consensus_tools import BAD, NODES, START_NS, Net, Shell, accept, after, block

from tallystick_node.consensus.actions import AlarmKind, MayPropose, Role
from tallystick_node.consensus.block_continuity import ChainTip, ChainTracker
from tallystick_node.errors import NotLeaderError


@pytest.fixture
def net() -> Net:
    return Net()


def same_everywhere(net: Net, blocks: list[bytes]) -> bool:
    return all(shell.blocks == blocks for shell in net.shells.values())


# -- normal operation ------------------------------------------------------------------------------


def test_blocks_commit_everywhere_in_order(net: Net) -> None:
    leader = net.elect()
    blocks = [leader.propose(records=number) for number in (1, 5, 2)]
    assert leader.shell.uncommitted_entries == 3
    assert leader.shell.uncommitted_bytes == 3 * 64
    net.settle()
    net.tick(3)  # heartbeats carry the commit index to the followers
    assert same_everywhere(net, blocks)
    assert leader.shell.uncommitted_bytes == 0
    assert {shell.shell.tip for shell in net.shells.values()} == {after(blocks[-1])}
    assert leader.shell.tip.next_sequence == 9


def test_a_leader_may_propose_only_after_applying_its_own_first_entry(net: Net) -> None:
    first = net.elect()
    net.cut_off = {first.raft_id}
    for shell in net.others(first):
        shell.hold_syncs = True
    candidates = net.others(first)

    def leading() -> list[Shell]:
        return [shell for shell in candidates if shell.shell.role is Role.LEADER]

    while not leading():  # votes have to be durable before they count
        net.tick()
        for shell in candidates:
            if shell.shell.role is not Role.LEADER:
                shell.sync()
        net.settle()
    (leader,) = leading()
    before = leader.shell.may_propose
    with pytest.raises(NotLeaderError):
        leader.propose()
    for shell in candidates:
        shell.sync()
        net.settle()
    assert (before, leader.shell.may_propose) == (False, True)
    assert [change for change in leader.changes if isinstance(change, MayPropose)]


def test_applying_an_older_entry_does_not_allow_proposals(net: Net) -> None:
    leader = net.elect()
    heir, other = net.others(leader)
    heir.hold_applies = True
    leader.propose()
    net.settle()
    net.tick(3)
    net.cut_off = {leader.raft_id}
    while heir.shell.role is not Role.LEADER:
        heir.shell.tick()
        other.shell.tick()
        net.settle()
    last = heir.committed[-1].index
    allowed = []
    for index in range(1, last + 1):
        heir.shell.on_applied(index)
        allowed.append(heir.shell.may_propose)
    assert allowed == [False] * (last - 1) + [True]


def test_proposal_that_does_not_extend_log_raises(net: Net) -> None:
    leader = net.elect()
    made = block(ChainTip(7, 0))
    with pytest.raises(ValueError, match="does not extend the chain"):
        leader.shell.propose(made, after(made))
    made = block(leader.shell.tip)
    with pytest.raises(ValueError, match="does not extend the chain"):
        leader.shell.propose(made, ChainTip(99, 99))
    assert leader.shell.uncommitted_entries == 0


def test_nothing_is_acknowledged_before_it_is_durable(net: Net) -> None:
    leader = net.elect()
    followers = net.others(leader)
    for shell in followers:
        shell.hold_syncs = True
    made = leader.propose()
    net.settle()
    net.tick(5)
    assert leader.blocks == []
    followers[0].sync()
    net.settle()
    assert leader.blocks == [made]


def test_a_commit_index_alone_is_not_written(net: Net) -> None:
    leader = net.elect()
    leader.propose()
    net.settle()
    follower = net.others(leader)[0]
    follower.hold_syncs = True
    net.tick(4)
    assert follower.shell.commit_index == follower.shell.last_index
    assert not follower.unsynced
    leader.propose()
    net.settle()
    assert len(follower.unsynced) == 1
    state = follower.unsynced[0].hard_state
    assert state is not None
    assert state.commit >= 2


def test_read_index_covers_committed_entries(net: Net) -> None:
    leader = net.elect()
    leader.propose()
    net.settle()
    for shell in net.shells.values():
        shell.shell.read_index(b"ctx")
        net.settle()
        assert [read.context for read in shell.reads] == [b"ctx"]
        assert shell.reads[0].index >= leader.shell.commit_index


# -- verify before step ----------------------------------------------------------------------------


def test_an_unchecked_block_is_neither_written_nor_acknowledged(net: Net) -> None:
    leader = net.elect()
    followers = net.others(leader)
    for shell in followers:
        shell.hold_checks = True
    made = leader.propose()
    net.settle()
    last = followers[0].shell.last_index
    assert all(len(shell.checks) == 1 for shell in followers)
    assert leader.blocks == []
    assert followers[0].shell.backlog_bytes(leader.raft_id) > 64
    followers[0].answer_check()
    net.settle()
    assert followers[0].shell.last_index == last + 1
    assert followers[0].shell.backlog_bytes(leader.raft_id) == 0
    assert leader.blocks == [made]


def test_appends_are_validated_concurrently_but_processed_in_order(net: Net) -> None:
    leader = net.elect()
    follower, other = net.others(leader)
    net.cut_off = {other.raft_id}
    follower.hold_checks = True
    blocks = [leader.propose() for _ in range(4)]
    net.settle()
    assert len(follower.checks) == 4
    befores = [check.jobs[0].before for check in follower.checks]
    assert befores[1:] == [after(made) for made in blocks[:3]]
    last = follower.shell.last_index
    newest = follower.checks.pop()
    follower.shell.on_validated(newest.ticket, None)
    assert follower.shell.last_index == last
    for _ in range(3):
        follower.answer_check()
    net.settle()
    assert follower.shell.last_index == last + 4
    assert leader.blocks == blocks


def test_invalid_block_raises_alarm_and_leader_is_distrusted_for_term(net: Net) -> None:
    leader = net.elect()
    term = leader.shell.term
    leader.force(block(leader.shell.tip, filler=BAD))
    leader.force(block(leader.shell.tip))
    net.settle()
    for shell in net.others(leader):
        assert [alarm.kind for alarm in shell.alarms] == [AlarmKind.BAD_BLOCK]
        alarm = shell.alarms[0]
        assert (alarm.peer, alarm.term) == (leader.raft_id, term)
        assert alarm.evidence is not None
        assert alarm.evidence.code == 4
    assert leader.blocks == []
    # Sooner than the liar would step down, because its heartbeats are now ignored.
    honest = net.elect(among=tuple(s.raft_id for s in net.others(leader)), ticks=40)
    assert honest.shell.term > term
    blocks = [honest.propose(), honest.propose()]
    net.settle()
    net.tick(3)
    assert same_everywhere(net, blocks)


def test_entries_that_are_in_the_log_are_not_checked_again(net: Net) -> None:
    leader = net.elect()
    follower, other = net.others(leader)
    net.cut_off = {other.raft_id}
    made = leader.propose()
    net.settle()
    follower.hold_checks = True
    # The acknowledgement was lost as far as the leader knows: it probes and sends again.
    leader.shell.on_unreachable(follower.raft_id)
    net.tick(4)
    assert not follower.checks
    assert leader.blocks == [made]


def test_two_appends_for_same_index_are_both_validated(net: Net) -> None:
    """A dishonest leader sends a second block for an index that is already being checked."""
    leader = net.elect()
    follower, other = net.others(leader)
    net.cut_off = {other.raft_id}
    follower.hold_checks = True
    tip = leader.shell.tip
    # Same index and term, different payload.
    frames = _append_frames(leader, follower, block(tip, filler=7), block(tip, filler=BAD))
    for frame in frames:
        follower.shell.receive(leader.raft_id, frame, net.now_ns)
    follower.carry_out()
    assert len(follower.checks) >= 2
    while follower.checks:
        follower.answer_check()
        follower.carry_out()
    assert follower.shell.last_index == 2
    assert follower.log[2].payload == block(tip, filler=7)


def test_block_is_revalidated_when_predecessor_differs(net: Net) -> None:
    """Two blocks compete for one index. A block that continues the loser must be rejected."""
    leader = net.elect()
    follower, other = net.others(leader)
    net.cut_off = {other.raft_id}
    follower.hold_checks = True
    tip = leader.shell.tip
    one, two = block(tip, records=1), block(tip, records=5)
    behind_two = block(after(two))
    frames = _append_frames(leader, follower, one, two, behind=behind_two)
    for frame in frames:
        follower.shell.receive(leader.raft_id, frame, net.now_ns)
    follower.carry_out()
    while follower.checks:
        follower.answer_check()
        follower.carry_out()
    # `one` came first and stays. `behind_two` does not continue it and was rejected.
    assert follower.log[2].payload == one
    assert 3 not in follower.log
    assert [alarm.kind for alarm in follower.alarms] == [AlarmKind.BAD_BLOCK]


def test_known_entry_is_validated_after_being_replaced_in_log(net: Net) -> None:
    """An entry skipped its check as already known, then another leader replaced the known one."""
    leader = net.elect()
    follower, other = net.others(leader)
    net.cut_off = set(NODES)
    tip, term = follower.shell.tip, leader.shell.term
    follower.hold_checks = True

    def receive(sender: Shell, its_term: int, *entries: tuple[int, bytes]) -> None:
        frame = peer_frame(sender, follower, its_term, (1, term), entries)
        follower.shell.receive(sender.raft_id, frame, net.now_ns)
        follower.carry_out()

    lie, behind = block(tip, filler=BAD), block(tip)
    receive(other, term + 1, (term + 1, b""))
    receive(leader, term + 3, (term + 1, lie), (term + 1, behind))
    assert [job.block for job in follower.checks[0].jobs] == [behind]
    receive(other, term + 2, (term + 2, b""))
    assert follower.log[2].term == term + 2
    while follower.checks:
        follower.answer_check()
        follower.carry_out()
    assert lie not in [entry.payload for entry in follower.log.values()]
    assert [alarm.kind for alarm in follower.alarms] == [AlarmKind.BAD_BLOCK]


def test_empty_append_does_not_overtake_appends_being_validated(net: Net) -> None:
    """It would be rejected, and the leader would fall back to probing."""
    leader = net.elect()
    slow = net.others(leader)[0]
    slow.hold_checks = True
    made = leader.propose()
    net.settle()
    net.tick(3)
    assert leader.blocks == [made]  # committed by the other two, and announced in an append
    assert net.rejections == 0
    slow.answer_check()
    net.settle()
    assert slow.blocks == [made]
    assert net.rejections == 0


def _append_frames(
    leader: Shell, follower: Shell, *payloads: bytes, behind: bytes | None = None
) -> list[bytes]:
    """Appends that each put one payload at index 2, and one that continues it."""
    term = leader.shell.term
    frames = [
        peer_frame(leader, follower, term, (1, term), [(term, payload)]) for payload in payloads
    ]
    if behind is not None:
        frames.append(peer_frame(leader, follower, term, (2, term), [(term, behind)]))
    return frames


def test_frame_with_forged_sender_is_rejected(net: Net) -> None:
    leader = net.elect()
    follower, other = net.others(leader)
    frame = _append_frames(leader, follower, block(leader.shell.tip))[0]
    follower.shell.receive(other.raft_id, frame, net.now_ns)
    follower.carry_out()
    assert [refused.reason for refused in follower.refused] == ["forged"]
    assert not follower.checks


def test_random_frames_are_refused(net: Net) -> None:
    leader = net.elect()
    follower = net.others(leader)[0]
    rng = random.Random(3)
    for size in range(300):
        follower.shell.receive(leader.raft_id, rng.randbytes(size), net.now_ns)
    follower.carry_out()
    assert len(follower.refused) == 300


# -- clocks ----------------------------------------------------------------------------------------


def test_a_block_from_the_future_is_dropped_and_its_leader_replaced(net: Net) -> None:
    leader = net.elect()
    leader.propose(timestamp_ns=START_NS + 501_000_000)
    net.settle()
    for shell in net.others(leader):
        assert [alarm.kind for alarm in shell.alarms] == [AlarmKind.BLOCK_FROM_THE_FUTURE]
    net.tick(60)
    assert AlarmKind.STALLED_LEADER in [alarm.kind for alarm in leader.alarms]
    assert leader.shell.role is Role.FOLLOWER
    assert not leader.shell.may_propose
    other = net.elect(among=tuple(shell.raft_id for shell in net.others(leader)))
    blocks = [other.propose(timestamp_ns=START_NS)]
    net.settle()
    net.tick(3)
    assert same_everywhere(net, blocks)


def test_block_slightly_in_future_is_accepted(net: Net) -> None:
    leader = net.elect()
    made = leader.propose(timestamp_ns=START_NS + 499_000_000)
    net.settle()
    assert leader.blocks == [made]
    assert not any(shell.alarms for shell in net.shells.values())


def test_future_block_is_accepted_only_on_other_peers_confirmation(net: Net) -> None:
    """A node with a slow clock catches up. The sender's claim of a commit is not enough."""
    leader = net.elect()
    slow = net.others(leader)[0]
    net.cut_off = {slow.raft_id}
    made = leader.propose(timestamp_ns=START_NS)
    net.settle()
    assert leader.blocks == [made]
    net.cut_off = set()
    net.now_ns = START_NS - 10**12
    net.tick(6)
    assert slow.blocks == []
    assert [alarm.kind for alarm in slow.alarms] == [AlarmKind.BLOCK_FROM_THE_FUTURE]
    net.max_accepted_time_ns = START_NS
    net.tick(6)
    assert slow.blocks == [made]


def test_far_future_block_claimed_as_committed_is_rejected(net: Net) -> None:
    """The node claims that its block is committed, in a term that it has not won."""
    liar, follower = net[3], net[1]
    last_ns = 2**64 - 2
    frame = peer_frame(
        liar, follower, 5, (0, 0), [(5, block(ChainTip(1, 0), timestamp_ns=last_ns))]
    )
    claim = frame[:56] + (1).to_bytes(8, "little") + frame[64:]  # its commit index
    follower.shell.receive(liar.raft_id, claim, net.now_ns)
    follower.carry_out()
    assert [alarm.kind for alarm in follower.alarms] == [AlarmKind.BLOCK_FROM_THE_FUTURE]
    assert follower.log == {}
    assert follower.committed == []


def test_log_time_ahead_of_all_clocks_advances_minimally(net: Net) -> None:
    leader = net.elect()
    first = leader.propose(timestamp_ns=START_NS)
    net.settle()
    net.now_ns = START_NS - 3600 * 10**9
    blocks = [first, leader.propose(records=3), leader.propose(), leader.propose()]
    net.settle()
    assert leader.blocks == blocks
    leader.propose(timestamp_ns=leader.shell.tip.min_next_timestamp_ns + 1)
    net.settle()
    assert leader.blocks == blocks, "a step that is not needed"


def test_deprioritized_nodes_campaign_only_as_last_resort(
    net: Net,
) -> None:
    leader = net.elect()
    net.cut_off = {leader.raft_id}
    rest = net.others(leader)
    for shell in rest:
        shell.shell.defer_campaigns(True)
    net.tick(90)
    assert Role.LEADER not in [shell.shell.role for shell in rest]
    assert net.elect(among=tuple(shell.raft_id for shell in rest), ticks=100) in rest


def test_new_leader_is_elected_immediately_after_step_down(net: Net) -> None:
    """This works although the followers just heard from it and lack the rejected block."""
    leader = net.elect()
    returning, follower = net.others(leader)
    net.cut_off = {returning.raft_id}
    blocks = [leader.propose()]
    net.settle()
    net.cut_off = set()
    leader.propose(timestamp_ns=START_NS + 15 * 10**9)
    leader.shell.tick()
    net.settle()
    leader.shell.step_down()
    net.settle()
    assert follower.shell.may_propose
    blocks.append(follower.propose())
    net.settle()
    net.tick(3)
    assert same_everywhere(net, blocks)


# -- changes of leader -----------------------------------------------------------------------------


def test_replacing_uncommitted_suffix_rewinds_log_tip(net: Net) -> None:
    leader = net.elect()
    common = leader.propose()
    net.settle()
    net.tick(3)
    net.cut_off = {leader.raft_id}
    for _ in range(3):
        leader.propose(records=9)
    net.settle()
    other = net.elect(among=tuple(shell.raft_id for shell in net.others(leader)))
    made = other.propose()
    net.settle()
    net.cut_off = set()
    net.tick(20)
    assert same_everywhere(net, [common, made])
    assert leader.shell.tip == after(made)
    assert leader.shell.uncommitted_bytes == 0


def test_leadership_is_handed_to_the_longest_log(net: Net) -> None:
    leader = net.elect()
    leader.propose()
    net.settle()
    successor = leader.shell.transfer_leadership()
    net.settle()
    net.tick(2)
    assert net[successor].shell.may_propose
    assert leader.shell.role is Role.FOLLOWER
    assert net.others(net[successor])[0].shell.transfer_leadership() == 0


@pytest.mark.thorough
def test_random_schedules_never_commit_conflicting_blocks() -> None:
    """Under partitions, delays and dishonest leaders, all nodes commit prefixes of one log."""
    lies = committed = 0
    for seed in range(100):
        rng = random.Random(seed)
        net = Net()
        bad: set[bytes] = set()
        for _ in range(300):
            _disturb(rng, net, bad)
            net.tick()
        _heal(net)
        histories = [[entry.payload for entry in s.committed] for s in net.shells.values()]
        longest = max(histories, key=len)
        assert all(history == longest[: len(history)] for history in histories), f"seed {seed}"
        assert len({len(history) for history in histories}) == 1, f"seed {seed}"
        assert not bad.intersection(longest), f"seed {seed}"
        tip = ChainTip(1, 0)
        for payload in filter(None, longest):
            assert payload[16:24] == tip.next_sequence.to_bytes(8, "little"), f"seed {seed}"
            tip = after(payload)
        lies += len(bad)
        committed += len(longest)
    # Check that the schedules cover the intended cases.
    assert lies > 100
    assert committed > 1000


def _disturb(rng: random.Random, net: Net, bad: set[bytes]) -> None:
    shell = net[rng.choice(NODES)]
    match rng.randrange(9):
        case 0:
            net.cut_off = {rng.choice(NODES)}
        case 1:
            net.cut_off = set()
        case 2:
            shell.hold_checks = not shell.hold_checks
        case 3:
            shell.hold_syncs = not shell.hold_syncs
        case 4 if shell.checks:
            shell.answer_check()
        case 5:
            shell.sync()
        case 6 if shell.shell.may_propose and rng.random() < 0.5:
            lie = block(shell.shell.tip, filler=BAD, timestamp_ns=rng.getrandbits(30))
            bad.add(lie)
            shell.force(lie)
        case _:
            if shell.shell.may_propose and shell.shell.uncommitted_bytes < 2000:
                shell.propose(records=rng.randrange(1, 4), filler=rng.randrange(100))


def _heal(net: Net) -> None:
    net.cut_off = set()
    for shell in net.shells.values():
        shell.hold_checks = shell.hold_syncs = False
        shell.sync()
        while shell.checks:
            shell.answer_check(accept)
    net.tick(150)


# -- the chain -------------------------------------------------------------------------------------


def test_chain_rejects_gaps_and_overwriting_applied_entries() -> None:
    chain = ChainTracker(5, 1, ChainTip(10, 100))
    made = block(ChainTip(10, 100), records=3)
    assert chain.extend([(6, 1, made), (7, 2, b"")]) == 0
    assert chain.tip == ChainTip(13, 103)
    with pytest.raises(ValueError, match="does not continue the log"):
        chain.extend([(9, 2, b"")])
    with pytest.raises(ValueError, match="does not continue the log"):
        chain.extend([(5, 2, b"")])
    assert chain.extend([(6, 3, b"")]) == 64
    assert (chain.last, chain.tip) == (6, ChainTip(10, 100))
    chain.discard_below(6)
    assert chain.entry_at(5) is None
    assert chain.floor == 6


@pytest.mark.parametrize("is_alone", [True, False])
def test_only_a_sole_voter_campaigns_at_its_first_tick(net: Net, is_alone: bool) -> None:
    founder = net[1].shell
    for voters in ({1, 2}, {1})[: 1 + is_alone]:
        founder.change_members(voters, set())
    net.tick()
    assert (founder.role is Role.LEADER) == is_alone
