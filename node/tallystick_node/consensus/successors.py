"""Chooses the node that takes over from a leader. It uses no clock and does no I/O.

Every leadership transfer prefers *fit* peers: those that reported in the last round of health
probes that their clock, disk and log allow them to lead, and that keep up with the log.
"""

import math
from collections.abc import Collection

from tallystick_core import RaftRole, RaftStatus

from tallystick_node.limits import FULL_LEADER_S, TRANSFER_TIMEOUT_S


def pick_successor(status: RaftStatus, fit: Collection[int], avoid: int = 0, to: int = 0) -> int:
    """Returns the most up-to-date active voter, a `fit` one if possible, or 0.

    `status` must be the leader's, or the result is 0. The node `avoid` is never chosen. `to` names
    a voter that the caller knows to be active.
    """
    if status.role != RaftRole.LEADER:
        return 0
    if to:  # not `recent_active`, which is reset as often as the caller tries
        return to if to in status.voters and to != status.id else 0
    # Break ties round-robin, so two reluctant nodes do not pass leadership back and forth.
    ranked = [
        (peer.id in fit, peer.matched, peer.id > status.id, -peer.id)
        for peer in status.peers
        if peer.id in status.voters and peer.id not in (status.id, avoid) and peer.recent_active
    ]
    return -max(ranked)[-1] if ranked else 0


class FullDiskTransfers:
    """Decides when a leader with a full disk transfers leadership.

    Fit peers are tried at once and in turn, because one may be lying. Without one, all disks may be
    full, and each transfer interrupts reads. So the leader then tries once in `FULL_LEADER_S`.
    """

    def __init__(self) -> None:
        self._last_target = self._last_term = 0
        self._last_attempt_s = -math.inf

    def is_due(self, fit: Collection[int], term: int, now_s: float, *, can_append: bool) -> bool:
        """Returns whether to start a transfer now.

        A leader that cannot append keeps the lead unless a peer is fit. A successor that cannot
        either would never commit its term's first entry, and so would serve no reads.
        """
        waited_s = now_s - self._last_attempt_s
        if fit:
            return term != self._last_term or waited_s >= TRANSFER_TIMEOUT_S
        return can_append and waited_s >= FULL_LEADER_S

    def target(self, fit: Collection[int]) -> int:
        """Returns the next fit peer, or 0 for any voter."""
        return min(fit, key=lambda peer: (peer <= self._last_target, peer), default=0)

    def record_attempt(self, target: int, term: int, now_s: float) -> None:
        self._last_target, self._last_term, self._last_attempt_s = target, term, now_s
