"""Three in-memory consensus shells without clock, disk, thread or network.

Blocks are only a header. The test decides whether they are valid by answering each `CheckBlocks`.
"""

import struct
from collections import deque
from collections.abc import Callable

from tallystick_core import RaftCore

from tallystick_node.consensus.actions import (
    Action,
    Alarm,
    BadBlock,
    CheckBlocks,
    Commit,
    CommittedEntry,
    FetchEntries,
    FrameRejected,
    MayPropose,
    Persist,
    ReadReady,
    Role,
    RoleChanged,
    Send,
)
from tallystick_node.consensus.block_continuity import ChainTip
from tallystick_node.consensus.elections import Timeouts
from tallystick_node.consensus.raft_driver import Consensus
from tallystick_node.storage import HardState, LogEntry

NODES = (1, 2, 3)
START_NS = 1_000_000_000_000
_HEADER = struct.Struct("<4sHHQQIII28x")


def block(tip: ChainTip, *, records: int = 1, timestamp_ns: int = 0, filler: int = 0) -> bytes:
    """Builds a block after `tip`. Different fillers give different blocks."""
    timestamp_ns = max(timestamp_ns, tip.min_next_timestamp_ns)
    return _HEADER.pack(b"TSB1", 1, 1, timestamp_ns, tip.next_sequence, 1, records, filler)


def after(payload: bytes) -> ChainTip:
    """Returns the chain tip after a block."""
    _, _, _, timestamp_ns, first, _, records, _ = _HEADER.unpack_from(payload)
    return ChainTip(first + records, timestamp_ns + records)


def accept(check: CheckBlocks) -> BadBlock | None:
    """The honest check: whether each block continues the previous one."""
    for job in check.jobs:
        _, _, _, timestamp_ns, first, _, _, filler = _HEADER.unpack_from(job.block)
        if first != job.before.next_sequence or timestamp_ns < job.before.min_next_timestamp_ns:
            return BadBlock(job, 1, "does not continue the log")
        if filler == BAD:
            return BadBlock(job, 4, "a signature does not hold")
    return None


BAD = 0xBAD


class Shell:
    """One node's consensus shell and its pending actions."""

    def __init__(self, net: "Net", raft_id: int) -> None:
        self.net = net
        self.raft_id = raft_id
        self.log: dict[int, LogEntry] = {}
        self.hard_state = HardState(0, 0, 0)
        self.committed: list[CommittedEntry] = []
        self.checks: deque[CheckBlocks] = deque()
        self.unsynced: deque[Persist] = deque()
        self.alarms: list[Alarm] = []
        self.refused: list[FrameRejected] = []
        self.reads: list[ReadReady] = []
        self.changes: list[RoleChanged | MayPropose] = []
        self.hold_checks = False
        self.hold_syncs = False
        self.hold_applies = False
        core = RaftCore(
            raft_id,
            list(NODES),
            term=0,
            vote=0,
            commit=0,
            applied=0,
            term_runs=[],
            last_index=0,
            tail=[],
            election_tick=10,
            heartbeat_tick=2,
            max_inflight_msgs=16,
            max_size_per_msg=net.append_bytes,
            max_uncommitted_bytes=1 << 20,
            seed=1,
            nonce=raft_id,
        )
        self.shell = Consensus(
            core,
            raft_id=raft_id,
            applied_index=0,
            applied_tip=ChainTip(1, 0),
            tail=(),
            timeouts=Timeouts(
                500_000_000,
                stalled_ticks=50,
                silent_ticks=100,
                successor_ticks=40,
                min_bytes_per_tick=10_000,
            ),
        )

    def carry_out(self) -> bool:
        """Runs the pending actions and returns whether there were any."""
        actions = self.shell.take_actions()
        for action in actions:
            self._do(action)
        return bool(actions)

    def _do(self, action: Action) -> None:
        match action:
            case Send(to, _, frame):
                self.net.frames.append((self.raft_id, to, frame))
            case Persist():
                self.unsynced.append(action)
                if not self.hold_syncs:
                    self.sync()
            case CheckBlocks():
                self.checks.append(action)
                if not self.hold_checks:
                    self.answer_check()
            case Commit(entries):
                self.committed.extend(entries)
                if not self.hold_applies:
                    self.shell.on_applied(entries[-1].index)
            case FetchEntries(low, high):
                self.shell.on_fetched(low, [self.log[index] for index in range(low, high)])
            case _:
                self._note(action)

    def _note(self, action: Action) -> None:
        match action:
            case Alarm():
                self.alarms.append(action)
            case FrameRejected():
                self.refused.append(action)
            case ReadReady():
                self.reads.append(action)
            case RoleChanged() | MayPropose():
                self.changes.append(action)

    def sync(self) -> None:
        """Writes and syncs all pending entries."""
        while self.unsynced:
            work = self.unsynced.popleft()
            for entry in work.entries:
                for index in [index for index in self.log if index >= entry.index]:
                    del self.log[index]
                self.log[entry.index] = entry
            self.hard_state = work.hard_state or self.hard_state
            self.shell.on_persisted(work.number)

    def answer_check(self, verdict: Callable[[CheckBlocks], BadBlock | None] = accept) -> None:
        """Answer the oldest check."""
        check = self.checks.popleft()
        self.shell.on_validated(check.ticket, verdict(check))

    @property
    def blocks(self) -> list[bytes]:
        return [entry.payload for entry in self.committed if entry.payload]

    def propose(self, **options: int) -> bytes:
        """Proposes a block after this node's tip."""
        made = block(self.shell.tip, **options)
        self.shell.propose(made, after(made))
        return made

    def force(self, payload: bytes) -> None:
        """Proposes a block without the shell's checks, as a dishonest leader would."""
        self.shell._core.propose(payload)
        self.shell._drain_ready()


class Net:
    """The shells and the frames between them, delivered in order."""

    def __init__(self, append_bytes: int = 1 << 20) -> None:
        self.append_bytes = append_bytes
        self.frames: deque[tuple[int, int, bytes]] = deque()
        self.cut_off: set[int] = set()
        self.rejections = 0
        self.now_ns = START_NS
        self.max_accepted_time_ns = 0  # according to the peers
        self.shells = {raft_id: Shell(self, raft_id) for raft_id in NODES}

    def __getitem__(self, raft_id: int) -> Shell:
        return self.shells[raft_id]

    def settle(self) -> None:
        """Deliver frames and carry out actions until nothing moves."""
        moved = True
        while moved:
            moved = False
            for shell in self.shells.values():
                moved |= shell.carry_out()
            while self.frames:
                sender, to, frame = self.frames.popleft()
                self.rejections += RaftCore.peek(frame).reject
                if sender not in self.cut_off and to not in self.cut_off:
                    self.deliver(sender, to, frame)
                moved = True

    def deliver(self, sender: int, to: int, frame: bytes) -> None:
        self.shells[to].shell.receive(sender, frame, self.now_ns, self.max_accepted_time_ns)

    def tick(self, count: int = 1) -> None:
        for _ in range(count):
            for shell in self.shells.values():
                shell.shell.tick()
            self.settle()

    def elect(self, *, among: tuple[int, ...] = NODES, ticks: int = 400) -> Shell:
        """Tick until one of these may propose."""
        for _ in range(ticks):
            for raft_id in among:
                if self.shells[raft_id].shell.may_propose:
                    return self.shells[raft_id]
            self.tick()
        raise AssertionError("no leader")

    def others(self, leader: Shell) -> list[Shell]:
        return [shell for shell in self.shells.values() if shell is not leader]

    def roles(self) -> list[Role]:
        return [shell.shell.role for shell in self.shells.values()]
