"""A node's readiness, and the details that `tallystick status` shows to its operators.

A node is *ready* if it takes part in the ledger: it may vote, a majority has just confirmed its
leader, and it has applied everything committed until then. The check is a linearizable read, as in
etcd's `/readyz`. A full disk alone does not make a node unready, because it still serves reads.

Checks run on demand. They repeat in the background only once something watches their result.
"""

import asyncio
import hashlib
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from pathlib import Path
from typing import Final

from tallystick_ledger.governance.membership import Membership
from tallystick_node.consensus.replica import Replica
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import NodeError
from tallystick_node.fatal_errors import exit_if_task_failed
from tallystick_node.limits import READY_CHECK_S, READY_TIMEOUT_S
from tallystick_node.metrics import NodeMetrics
from tallystick_node.peers.certificates import ca_seconds_left, seconds_left
from tallystick_node.peers.identity import KEY_FILE, NodeIdentity
from tallystick_node.reading.reads import Reads
from tallystick_node.storage.disk_space import DiskSpace, UsageLevel
from tallystick_proto.v1 import monitoring_pb2 as pb

LAST_BACKUP_FILE: Final = "LAST_BACKUP"

# How far a clock may be set back without the last backup being forgotten.
_CLOCK_STEP_S: Final = 60
_STOPPING: Final = "it is shutting down"


class LastBackup:
    """The time of the last reported backup, and who had which power then, kept in a file."""

    def __init__(
        self,
        directory: Path,
        clock_ns: Callable[[], int],
        powers: Callable[[], Sequence[bytes]] = tuple,
    ) -> None:
        """`powers` returns the parts of the state whose change outdates a backup."""
        self._path, self._clock_ns = directory / LAST_BACKUP_FILE, clock_ns
        self._writing = asyncio.Lock()
        self._powers = powers
        self._at_s, self._digests = 0, list[bytes]()
        with suppress(OSError, ValueError):
            at_s, *digests = self._path.read_bytes().split()
            self._at_s, self._digests = int(at_s), digests

    @property
    def at_s(self) -> int:
        """Unix seconds by the node's clock, or 0 if no backup has been reported.

        A time in the future is ignored, because it would hide missing backups.
        """
        return self._at_s if 0 <= self._at_s <= self._now_s() + _CLOCK_STEP_S else 0

    @property
    def age_s(self) -> int | None:
        return max(0, self._now_s() - self.at_s) if self.at_s else None

    @property
    def is_outdated(self) -> bool:
        """Whether a recorded part has changed. 0.8.0 recorded only the first, and 0.7.0 none."""
        return self._digests != self._present_digests()[: len(self._digests)]

    def _present_digests(self) -> list[bytes]:
        return [hashlib.sha256(each).hexdigest().encode() for each in self._powers()]

    async def record(self) -> None:
        """Sets the time to now, and raises OSError if it cannot be saved."""
        async with self._writing:
            now_s, digests = self._now_s(), self._present_digests()
            content = b"%d %b\n" % (now_s, b" ".join(digests))
            await asyncio.to_thread(replace_file, self._path, content)
            self._at_s, self._digests = now_s, digests

    def _now_s(self) -> int:
        return self._clock_ns() // 1_000_000_000


class Health:
    """Checks the node's readiness, and registers the metrics of its health."""

    def __init__(
        self,
        identity: NodeIdentity,
        replica: Replica,
        reads: Reads,
        disk: DiskSpace,
        *,
        last_backup: LastBackup,
        membership: Callable[[], Membership],
        metrics: NodeMetrics,
    ) -> None:
        self._identity, self._replica, self._reads, self._disk = identity, replica, reads, disk
        self.last_backup, self.membership = last_backup, membership
        self._loop = asyncio.get_running_loop()
        self._checking: asyncio.Task[None] | None = None
        self.is_ready = self.is_stopping = False
        self._changed = asyncio.Event()
        watch = metrics.register_gauge
        watch("ready", lambda: self.is_ready)
        watch("next_sequence", lambda: reads.next_sequence)
        watch("disk_low", lambda: disk.fill >= UsageLevel.LOW)
        watch("certificate_seconds_left", lambda: seconds_left(identity))
        watch("ca_seconds_left", lambda: ca_seconds_left(identity))
        watch("last_backup_timestamp_seconds", lambda: last_backup.at_s)
        watch("keys_changed_timestamp_seconds", self._keys_changed_s)

    def stop(self) -> None:
        """Makes the node unready permanently, and ends the background checks."""
        self.is_ready, self.is_stopping = False, True
        self._notify_watchers()
        if self._checking is not None:
            self._checking.remove_done_callback(exit_if_task_failed)
            self._checking.cancel()

    def start_checks(self) -> None:
        """Starts the background checks, unless they are running."""
        if self._checking is None and not self.is_stopping:
            self._checking = asyncio.create_task(self._check_forever(), name="readiness")
            self._checking.add_done_callback(exit_if_task_failed)

    async def check(self) -> str:
        """Returns why the node is not ready, or an empty string if it is."""
        reason = self._not_ready_reason() or await self._confirm_readiness()
        was_ready, self.is_ready = self.is_ready, not reason
        if self.is_ready != was_ready:
            self._notify_watchers()
        return reason

    def check_from_thread(self) -> str:
        """Like `check`, for a thread other than the event loop's."""
        if self.is_stopping:
            return _STOPPING
        checked = asyncio.run_coroutine_threadsafe(self.check(), self._loop)
        try:
            return checked.result(READY_TIMEOUT_S + READY_CHECK_S)
        except (TimeoutError, CancelledError):
            checked.cancel()
            return "its event loop is not responding"

    async def wait_for_change(self) -> None:
        """Waits until `is_ready` or `is_stopping` changes."""
        await self._changed.wait()

    async def report(self, *, with_details: bool) -> pb.GetHealthResponse:
        """Checks readiness, and returns the response to GetHealth."""
        eligibility = self._replica.eligibility
        return pb.GetHealthResponse(
            not_ready=await self.check(),
            voters=sorted(self.membership().voters),
            details=self.details() if with_details else None,
            round_trips_us={peer: ns // 1_000 for peer, ns in eligibility.round_trips_ns().items()},
            preferred_leader=eligibility.preferred_leader,
        )

    def details(self) -> pb.HealthDetails:
        peers = self.membership().others(self._identity.raft_id)
        return pb.HealthDetails(
            alarms=self._replica.recent_alarms(),
            disk_free_bytes=self._disk.free_bytes,
            disk_low=self._disk.fill >= UsageLevel.LOW,
            disk_full=self._disk.fill >= UsageLevel.FULL,
            certificate_left_s=int(seconds_left(self._identity)),
            ca_left_s=int(ca_seconds_left(self._identity)),
            backup_age_s=self.last_backup.age_s,
            backup_outdated=self.last_backup.is_outdated,
            silent_peers=[
                peer for peer in peers if not self._replica.eligibility.is_responsive(peer)
            ],
        )

    def _notify_watchers(self) -> None:
        self._changed.set()
        self._changed.clear()

    def _not_ready_reason(self) -> str:
        """Returns a reason for not being ready that is known without asking the other nodes."""
        if self.is_stopping:
            return _STOPPING
        if seconds_left(self._identity) <= 0:
            return "its certificate has expired"
        if self._identity.raft_id not in self.membership().voters:
            return "it is not a voter"
        if not self._replica.eligibility.is_known_current():
            return self._replica.eligibility.describe_doubt()
        return "" if self._replica.leader_id else "it knows no leader"

    async def _confirm_readiness(self) -> str:
        reason = "no majority has confirmed its leader"
        try:
            async with asyncio.timeout(READY_TIMEOUT_S):
                index = await self._replica.read_index()
                reason = "it is behind the leader"
                await self._reads.wait_for_index(index, READY_TIMEOUT_S)
        except (TimeoutError, NodeError):
            return reason
        return self._not_ready_reason()

    async def _check_forever(self) -> None:
        while True:
            await self.check()
            await asyncio.sleep(READY_CHECK_S)

    def _keys_changed_s(self) -> float:
        with suppress(OSError):
            return self._identity.certificate_path.with_name(KEY_FILE).stat().st_mtime
        return 0
