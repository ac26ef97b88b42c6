"""The scrub of `tallystick backup --follow`, which finds damage in old epochs."""

import math
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from tallystick_admin.backup.archive.files import Backup, DamagedBackupError
from tallystick_admin.backup.archive.scrub_state import ScrubState

_PASS_S: Final = 30 * 86_400
# After a pause, the scrub catches up on at most this much time.
_BACKLOG_S: Final = 3_600
_LISTING_EVERY_S: Final = 3_600
# A writer that was killed counts as running for this long, plus two of its pauses.
_LEASE_S: Final = 600


class Scrubber:
    """Reads all epochs in turn, once in 30 days, and looks for missing files every hour.

    It goes on past a damaged epoch, and reads that again until it is repaired or declared lost.
    `damage` is the error of such an epoch, or None. The position and the numbers of the damaged
    epochs are stored in the archive. After a storage error, it continues at the same chunk.
    """

    _unfinished: dict[int, Iterator[int]]

    def __init__(self, backup: Backup, pause_s: float = 0) -> None:
        """`pause_s` is the usual time between two calls of `work`.

        Those calls renew a lease, which tells a repair that the archive's writer is running. The
        lease is longer by two pauses, because it is renewed only once half of it has passed.
        """
        self._backup, self._lease_s = backup, _LEASE_S + int(2 * pause_s)
        self._unfinished = {}  # the scrubs that ran out of time, by epoch
        self._chunk_counts = Counter[int]()  # how many chunks of each unfinished epoch are verified
        self._is_damaged: dict[int, bool] = {}  # the findings that are not stored yet
        self._listed_s = -math.inf  # when `work` last looked for missing files
        self.damage: DamagedBackupError | None = None

    def work(self, within_s: float) -> None:
        """Verifies the epochs that are due, for about `within_s`, and stores the progress.

        It also looks for missing files if that is due, and reads damaged epochs again.
        """
        backup, until_s = self._backup, time.monotonic() + within_s
        count, now_s = len(backup.epochs.summaries), time.time_ns() // 10**9
        if not count:
            return
        stored = ScrubState.read(backup.storage)
        if abs(now_s - self._listed_s) >= _LISTING_EVERY_S:  # the clock may have been set back
            missing = backup.missing_epochs(set(backup.storage.names()))
            self._is_damaged |= dict.fromkeys(missing, True)
            self._listed_s = now_s
        done, at_s = stored.epoch, stored.time_s  # the last epoch read, and when it was due
        step_s = _PASS_S / count
        try:
            # An epoch is due `step_s` after the previous one, or at once if the stored time is in
            # the future.
            while not at_s <= now_s < at_s + step_s and self._read(done % count + 1, until_s):
                done = done % count + 1  # epoch 1 follows the newest epoch
                # After downtime, catch up on at most `_BACKLOG_S` of the schedule.
                at_s = float(min(now_s, max(now_s - _BACKLOG_S, at_s + step_s)))
            # Look for repairs, up to the first epoch that is still damaged.
            for number in sorted(self._damaged(stored)):
                if not self._read(number, until_s) or self._is_damaged[number]:
                    break
        finally:  # a failed read must not undo the progress before it
            self._save(done, at_s, now_s)

    def record_stop(self) -> None:
        """Tells later repairs that the writer has stopped."""
        storage = self._backup.storage
        if (stored := ScrubState.read(storage)).running_until_s:
            replace(stored, running_until_s=0).write(storage)

    def _damaged(self, stored: ScrubState) -> frozenset[int]:
        count = len(self._backup.epochs.summaries)
        known = dict.fromkeys(stored.damaged, True) | self._is_damaged
        return frozenset(x for x, is_damaged in known.items() if is_damaged and 1 <= x <= count)

    def _save(self, done: int, at_s: float, now_s: int) -> None:
        """Stores the position and the findings, and renews the lease once half has passed.

        `done` is the last epoch that was read, and `at_s` the time at which it was due. The lease
        tells a repair that the writer is running.
        """
        stored = ScrubState.read(self._backup.storage)  # a repair may have added its findings
        running_until_s = stored.running_until_s or 0
        # A lease that ends too far ahead is replaced too, as after the clock was set back.
        if not self._lease_s / 2 < running_until_s - now_s <= self._lease_s:
            running_until_s = now_s + self._lease_s
        state = ScrubState(done, at_s, self._damaged(stored), running_until_s)
        if state != stored:
            state.write(self._backup.storage)
        self._is_damaged = {}
        if not state.damaged:
            self.damage = None

    def _read(self, number: int, until_s: float) -> bool:
        """Continues to verify an epoch. Returns False if the time has run out.

        True means that the epoch is finished, intact or not. The finding is in `_is_damaged`.
        """
        counts = self._chunk_counts
        # A storage error ends the generator. A new one then skips the chunks that are verified.
        chunks = self._unfinished.pop(number, None) or self._backup.scrub(number, counts[number])
        try:
            for _ in chunks:
                counts[number] += 1
                if time.monotonic() >= until_s:
                    self._unfinished[number] = chunks
                    return False
        except DamagedBackupError as error:
            self._is_damaged[number], self.damage = True, error
        else:
            self._is_damaged[number] = False
        del counts[number]
        return True
