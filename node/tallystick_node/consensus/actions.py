"""The actions that the sans-I/O consensus layer returns for the replica to run.

The replica runs them in the order given. Actions on the per-block path are not frozen, because
frozen dataclasses take three times as long to create. Treat them as immutable.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Protocol

from tallystick_node.consensus.block_continuity import ChainTip
from tallystick_node.storage.row_encoding import HardState, LogEntry


class Role(StrEnum):
    LEADER = "leader"
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    PRE_CANDIDATE = "pre_candidate"


@dataclass(slots=True)
class CommittedEntry:
    """A committed log entry. The payload is a block, or empty for a no-op entry."""

    index: int
    term: int
    payload: bytes


OnCommitted = Callable[[Sequence[CommittedEntry]], None]


class OnLeading(Protocol):
    def __call__(self, *, leading: bool) -> None:
        """Reports whether this node is the leader and can accept calls to `Replica.propose`."""


@dataclass(slots=True)
class Send:
    """Action: send a frame to a peer, on either the bulk stream or the control stream."""

    to: int
    bulk: bool
    frame: bytes


@dataclass(slots=True)
class Persist:
    """Action: write and sync entries (replacing conflicting ones) and the hard state.

    Call `persisted(number)` afterwards. No message that depends on the write is sent before then.
    """

    number: int
    entries: tuple[LogEntry, ...]
    hard_state: HardState | None


@dataclass(slots=True)
class Commit:
    """Action: apply these committed entries in order, then call `applied` with the last index."""

    entries: tuple[CommittedEntry, ...]


@dataclass(frozen=True, slots=True)
class FetchEntries:
    """Action: read entries [low, high) from disk for `peer`, then call `fetched`.

    Read at most `max_bytes`, but at least one entry. Other peers may be waiting for them too.
    """

    low: int
    high: int
    max_bytes: int
    peer: int


@dataclass(slots=True)
class BlockJob:
    """A block to validate from its bytes alone, without the state.

    It would have log index `index`, and must extend `before`.
    """

    index: int
    block: bytes
    before: ChainTip


@dataclass(frozen=True, slots=True)
class CheckBlocks:
    """Action: validate blocks off the event loop, then call `checked`. Checks must run in the order
    of their `ticket` numbers.
    """

    ticket: int
    jobs: tuple[BlockJob, ...]


@dataclass(frozen=True, slots=True)
class BadBlock:
    """The first block of a `CheckBlocks` that failed validation. Its `code` is below 64, the range
    for rejections before the log.
    """

    job: BlockJob
    code: int
    detail: str


@dataclass(frozen=True, slots=True)
class ReadReady:
    """Action: complete a ReadIndex request once `index` has been applied."""

    index: int
    context: bytes


@dataclass(frozen=True, slots=True)
class RoleChanged:
    role: Role
    term: int
    leader_id: int


@dataclass(frozen=True, slots=True)
class MayPropose:
    """Notification that this leader has applied its term's first entry and may propose."""

    term: int


class AlarmKind(StrEnum):
    BAD_BLOCK = "bad_block"
    BLOCK_FROM_THE_FUTURE = "block_from_the_future"
    STALLED_LEADER = "stalled_leader"
    WRONG_CLOCK = "wrong_clock"
    CLOCK_LEAP = "clock_leap"
    LOG_TIME_AHEAD = "log_time_ahead"
    SLOW_DISK = "slow_disk"
    OLDER_COPY = "older_copy"
    RESTORE_EPOCH = "other_restore_epoch"
    ALONE = "alone"
    DAMAGED_SEGMENT = "damaged_segment"
    ARCHIVE = "archive"
    FAILED_REQUEST = "failed_request"


@dataclass(frozen=True, slots=True)
class Alarm:
    """Action: report a condition that needs an operator's attention.

    `peer` and `term` identify the node concerned. Any `evidence` is saved to a file.
    """

    kind: AlarmKind
    peer: int
    term: int
    detail: str
    evidence: BadBlock | None = None


@dataclass(frozen=True, slots=True)
class FrameRejected:
    """Action: count a frame that no correct peer would send, and close its stream."""

    peer: int
    reason: str
    detail: str


Action = (
    Send
    | Persist
    | Commit
    | FetchEntries
    | CheckBlocks
    | ReadReady
    | RoleChanged
    | MayPropose
    | Alarm
    | FrameRejected
)
