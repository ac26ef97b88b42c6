"""Builds the consensus layer at startup, from the stored log and the node's settings."""

from collections.abc import Sequence
from typing import Final

from tallystick_core import RaftCore

from tallystick_ledger.governance.membership import Membership
from tallystick_node.config import NodeConfig
from tallystick_node.consensus.block_continuity import ChainTip
from tallystick_node.consensus.elections import Timeouts
from tallystick_node.consensus.raft_driver import Consensus
from tallystick_node.environment import Environment
from tallystick_node.errors import StartRefusedError
from tallystick_node.limits import (
    MAX_SIZE_PER_MESSAGE,
    NO_CAMPAIGN_S,
    RELUCTANT_S,
    STALLED_LEADER_S,
    SUCCESSOR_ELECTION_TIMEOUTS,
    SUPPORTED_BYTES_PER_S,
)
from tallystick_node.storage import LogEntry, Store

_NS_PER_MS: Final = 1_000_000


def restore_consensus(
    config: NodeConfig,
    membership: Membership,
    store: Store,
    environment: Environment,
    *,
    applied_index: int,
    applied_tip: ChainTip,
) -> Consensus:
    """Restores the Raft state from `store`.

    `membership` and `applied_tip` are as of `applied_index`.

    Raises:
        StartRefusedError: The log is not committed up to exactly `applied_index`.
        DamagedLogError: An entry after the commit index is corrupt.
    """
    found = store.recovered
    if applied_index != found.hard_state.commit:
        raise StartRefusedError(
            f"the state is applied up to index {applied_index}, but the log is committed up "
            f"to {found.hard_state.commit}: replay the log first"
        )
    tail = list(_read_all(store, applied_index + 1, found.last_index + 1))
    settings = config.raft
    core = RaftCore(
        config.raft_id,
        sorted(membership.voters),
        learners=sorted(membership.learners),
        term=found.hard_state.term,
        vote=found.hard_state.vote,
        commit=found.hard_state.commit,
        applied=applied_index,
        term_runs=list(found.runs),
        last_index=found.last_index,
        tail=[(entry.index, entry.term, entry.payload) for entry in tail],
        election_tick=settings.election_ticks,
        heartbeat_tick=settings.heartbeat_ticks,
        max_inflight_msgs=settings.max_inflight_messages,
        max_size_per_msg=MAX_SIZE_PER_MESSAGE,
        max_uncommitted_bytes=settings.max_uncommitted_bytes,
        seed=int.from_bytes(environment.random(8), "little"),
        nonce=int.from_bytes(environment.random(8), "little"),
    )
    patience = Timeouts(
        max_clock_ahead_ns=settings.max_clock_ahead_ms * _NS_PER_MS,
        stalled_ticks=_seconds_to_ticks(STALLED_LEADER_S, settings.tick_ms),
        silent_ticks=_seconds_to_ticks(NO_CAMPAIGN_S, settings.tick_ms),
        # The longest election timeout is twice the setting.
        successor_ticks=SUCCESSOR_ELECTION_TIMEOUTS * 2 * settings.election_ticks,
        min_bytes_per_tick=SUPPORTED_BYTES_PER_S * settings.tick_ms // 1000,
        reluctant_ticks=_seconds_to_ticks(RELUCTANT_S, settings.tick_ms),
    )
    return Consensus(
        core,
        raft_id=config.raft_id,
        applied_index=applied_index,
        applied_tip=applied_tip,
        tail=tail,
        timeouts=patience,
    )


def _read_all(store: Store, low: int, high: int) -> Sequence[LogEntry]:
    found: list[LogEntry] = []
    while low < high and (piece := store.entries(low, high)):
        found += piece
        low = piece[-1].index + 1
    return found


def _seconds_to_ticks(seconds: float, tick_ms: int) -> int:
    return max(1, round(seconds * 1000 / tick_ms))
