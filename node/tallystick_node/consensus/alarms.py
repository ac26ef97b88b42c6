"""Reports consensus alarms as metrics, log lines and evidence files."""

import time
from collections.abc import Callable
from pathlib import Path

import structlog

from tallystick_node.consensus.actions import Alarm, BadBlock, Refused
from tallystick_node.consensus.evidence import write_evidence
from tallystick_node.limits import ALARM_LOG_INTERVAL_S, LASTING_ALARM_S
from tallystick_node.metrics import ReplicaMetrics

_log = structlog.get_logger(__name__)


class Alarms:
    """Counts alarms and rejected frames, and logs them at a limited rate.

    Use only on the event loop.
    """

    def __init__(
        self,
        directory: Path,
        metrics: ReplicaMetrics,
        *,
        clock_ns: Callable[[], int],
        off_loop: Callable[[Callable[[], None]], object],
    ) -> None:
        """Saves evidence under the node's `directory`, running file writes via `off_loop`."""
        self._directory = directory
        self._metrics = metrics
        self._clock_ns = clock_ns
        self._off_loop = off_loop
        self._refused_s: dict[tuple[str, int], float] = {}
        self._logged_s: dict[tuple[str, int], float] = {}

    def alarm(self, alarm: Alarm) -> None:
        self._metrics.alarms.labels(alarm.kind.value).inc()
        self._say(alarm.kind.value, alarm.peer, alarm.detail)
        bad, now_ns = alarm.evidence, self._clock_ns()
        if bad is not None:
            self._off_loop(lambda: self._keep(alarm, bad, now_ns))

    def refused(self, frame: Refused) -> None:
        """Counts a rejected frame and logs it at a limited rate."""
        self._metrics.refused_frames.labels(frame.reason).inc()
        now_s, about = time.monotonic(), (frame.reason, frame.peer)
        said_s = self._refused_s.get(about)
        if said_s is None or now_s - said_s >= LASTING_ALARM_S:  # the sender keeps retrying
            self._refused_s[about] = now_s
            self._say("refused frame", frame.peer, f"{frame.reason}: {frame.detail}")

    def _keep(self, alarm: Alarm, bad: BadBlock, now_ns: int) -> None:
        try:
            path = write_evidence(self._directory, alarm, bad, now_ns)
        except OSError as error:
            _log.error("evidence cannot be written", why=str(error))
        else:
            _log.error("evidence against a leader", path=str(path), peer=alarm.peer)

    def _say(self, kind: str, peer: int, detail: str) -> None:
        now_s = time.monotonic()
        logged_s = self._logged_s.get((kind, peer))
        if logged_s is None or now_s - logged_s >= ALARM_LOG_INTERVAL_S:
            self._logged_s[kind, peer] = now_s
            _log.error("alarm", kind=kind, peer=peer, detail=detail)
