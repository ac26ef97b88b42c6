"""The operator campaign on nodes that delete old log. It needs the ageing test's clock.

Before each action, about three months pass, and the nodes delete the log of the previous action.
A process is killed at each step of archiving and deleting, and a joining node while it installs.
"""

import logging
import random
import shutil
import sys
from itertools import cycle
from pathlib import Path

from tests.ageing import clock
from tests.ageing.archive import Archive
from tests.ageing.site.kill_points import DELETING, INSTALLING, WRITING
from tests.campaign.operations import run_operations
from tests.campaign.operator_actions import Operator

from tallystick_admin.pki import NODE_LIFETIME
from tallystick_cluster.interrupts import interrupt_on_signals


class ArchiveOperator(Operator):
    def __init__(self, directory: Path, generator: random.Random) -> None:
        super().__init__(directory, generator)
        self.archive = Archive(self.home, self._nightly, "auditor")
        self._install_steps, self._days = cycle(INSTALLING), 0

    def start(self) -> None:
        super().start()
        self.back_up()
        self.archive.turn_on()

    def prepare(self) -> None:
        archive, before = self.archive, self.archive.first_local_sequence()
        self._days += 105
        if self._days > NODE_LIFETIME.days - 30:
            self.renew()
        archive.pass_days()
        archive.catch_up({*WRITING, *DELETING} - {*archive.killed})
        assert archive.first_local_sequence() > before

    def renew(self) -> None:
        super().renew()
        self._days = 0

    def join(self) -> None:
        self.archive.repeat_through(next(self._install_steps), "add")
        self._save_keys(self._nodes()[-1])

    def _make_backup(self, backup: Path) -> None:
        self.back_up()
        shutil.copytree(self._nightly, backup)


def main(count: str, seed: str, *deck: str) -> int:
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    logging.getLogger("httpx").setLevel(logging.WARNING)
    clock.jump(3_600 - clock.now().timestamp() % clock.DAY_S)
    operator = ArchiveOperator(Path.cwd(), random.Random(int(seed)))
    with interrupt_on_signals():
        result = run_operations(
            Path.cwd(), count=int(count), seed=int(seed), deck=deck, operator=operator
        )
    print(result, *operator.archive.killed, sep="\n")
    return 1 if result.faults or not {*WRITING, *DELETING} <= {*operator.archive.killed} else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
