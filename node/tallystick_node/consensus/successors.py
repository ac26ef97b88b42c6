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
    # A fit peer has just answered a probe, even if a reset has cleared its `recent_active`.
    # Ties go round-robin, so two reluctant nodes do not pass leadership back and forth.
    ranked = [
        (peer.id in fit, peer.recent_active, peer.matched, peer.id > status.id, -peer.id)
        for peer in status.peers
        if peer.id in status.voters and peer.id not in (status.id, avoid)
        if peer.recent_active or peer.id in fit
    ]
    return -max(ranked)[-1] if ranked else 0


class FullDiskTransfers:
    """Decides when a leader with a full disk transfers leadership.

    It does so at once if a peer is fit. Otherwise all disks may be full, and each transfer
    interrupts reads, so it tries once in `FULL_LEADER_S`.
    """

    def __init__(self) -> None:
        self._last_target = self._last_term = 0
        self._last_attempt_s = -math.inf

    def is_due(self, term: int, now_s: float, *, has_fit_successor: bool) -> bool:
        waited_s = now_s - self._last_attempt_s
        if has_fit_successor:
            return term != self._last_term or waited_s >= TRANSFER_TIMEOUT_S
        return waited_s >= FULL_LEADER_S

    def failed_target(self, term: int) -> int:
        """Returns the peer that has just failed to take over, and so may be lying, or 0."""
        return self._last_target if term == self._last_term else 0

    def record_attempt(self, target: int, term: int, now_s: float) -> None:
        self._last_target, self._last_term, self._last_attempt_s = target, term, now_s
