"""A cluster's archive: `backup --follow`, and nodes that sign its epochs and delete old log."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
from tests.ageing import clock
from tests.ageing.site import kill_points
from tests.campaign.operator_actions import CommandError, run

from tallystick import Client, SigningKey
from tallystick.errors import RecordRefused
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.locations import read_members
from tallystick_cluster import manage
from tallystick_cluster.layout import ClusterLayout
from tallystick_node.object_store.storage import DirectoryStorage

# After records on these days, counted from the previous one, earlier log leaves the nodes.
DAYS_TO_DELETE = (1, 101, 1, 1, 1)


class Archive:
    """`key` is the name of an AUDIT key in `home`. `killed` has the steps that a kill has hit."""

    keep_days = 100

    def __init__(self, home: Path, directory: Path, key: str) -> None:
        self.home, self.directory, self._key = home.resolve(), directory.resolve(), key
        self.killed: list[str] = []
        self._pending: set[str] = set()
        self._writer: subprocess.Popen | None = None
        self._restart_count = 0

    @property
    def layout(self) -> ClusterLayout:
        return ClusterLayout.open(self.home)

    def turn_on(self) -> None:
        """Restarts the nodes with an `[archive]` section. The backup must exist."""
        os.environ["TALLYSTICK_ARCHIVE__URL"] = str(self.directory)
        os.environ["TALLYSTICK_ARCHIVE__KEEP_DAYS"] = str(self.keep_days)
        os.environ["TALLYSTICK_ARCHIVE__POLL_S"] = "0.5"
        os.environ["TALLYSTICK_RAFT__LEAD_WITH_ANY_CLOCK"] = "true"  # a jump looks like a wrong one
        manage.stop_nodes(self.layout)
        manage.start_all(self.layout, clock.TIMEOUT_S)

    def pass_days(self, days=DAYS_TO_DELETE) -> None:
        """Moves the clock on by each number of days, and writes a record."""
        with Client.from_profile(self.home, key=self.home / "keys/operator.key") as client:
            for each in days:
                clock.jump(each * clock.DAY_S)
                with suppress(RecordRefused):
                    client.principals.register(SigningKey(os.urandom(32)))

    def catch_up(self, kills=()) -> None:
        """Runs the writer until the nodes have signed all epochs, and deleted what they may.

        A process is killed at each step in `kills` that occurs, and restarted.
        """
        with self._following(kills):
            self._wait(self._is_signed, "signed epochs")
            before = self.metrics()
            self._wait(lambda: _has_finished(before, self.metrics()), "deletion")
        self._restart_killed_nodes()
        manage.wait_ready(self.layout, clock.TIMEOUT_S)

    def repeat_through(self, step: str, *words: object) -> None:
        """Runs a `cluster` command, whose new node is killed at `step`, and then repeats it."""
        with self._following([step]):
            # A new node raises an alarm if the archive lacks the recent changes of membership.
            log = self.directory.with_suffix(".log")
            clock.wait_for(lambda: "Epochs:" in log.read_text(), "the writer's first report")
            with suppress(CommandError):
                run("cluster", *words, "--dir", self.home)
            self._count_restart("the new node")
            assert self.killed[-1] == step
            run("cluster", *words, "--dir", self.home)

    def metrics(self) -> list[dict[str, float]]:
        """Returns each node's archive metrics without their prefix, or none if it is down."""
        found = []
        for node in self.layout.nodes:
            text = ""
            with suppress(httpx.TransportError):
                url = f"http://{node.metrics}/metrics"
                text = httpx.get(url, trust_env=False, verify=False).text
            rows = re.findall(r"(?m)^tallystick_archive_(\w+) (.+)", text)
            found.append({name: float(value) for name, value in rows})
        return found

    def first_local_sequence(self) -> int:
        """Returns the first record that any node still has on its disk."""
        return int(min(each["first_local_sequence"] for each in self.metrics()))

    @contextmanager
    def _following(self, kills) -> Iterator[None]:
        self._ask_for(kills)
        self._start_writer()
        try:
            yield
        finally:
            self._ask_for(())
            self._writer.terminate()
            self._writer.wait()
        if self._writer.returncode == -signal.SIGKILL:
            self._count_restart("the writer")

    def _is_signed(self) -> bool:
        """Returns whether all nodes have signed the last epoch of the writer's latest report."""
        log = self.directory.with_suffix(".log").read_text()
        if not (shown := re.findall(r"Epochs: ([\d,]+)", log)):
            return False
        number = int(shown[-1].replace(",", ""))
        if any(x.get("signed_epoch", -1) < number for x in self.metrics()):
            return False
        note = json.loads((self.directory / "signed.json").read_text())["note"] if number else ""
        return not number or len(note.partition("\n\n")[2].splitlines()) >= self._voter_count()

    def _voter_count(self) -> int:
        """Returns the number of nodes that can sign the last epoch: those that voted in it."""
        backup = Backup(DirectoryStorage(self.directory))
        voters = read_members(backup, backup.genesis)[1].at(backup.epochs.end.tree_size).voters
        return len(voters & {each.raft_id for each in self.layout.nodes})

    def _wait(self, condition, what: str) -> None:
        """Restarts killed processes until `condition` holds. Each restart renews the timeout."""

        def attempt() -> str:
            count = self._restart_count
            self._restart_killed_nodes()
            if self._writer.poll() is not None:
                self._count_restart(self.directory.with_suffix(".log").read_text())
                self._start_writer()
            return "restarted" if self._restart_count > count else condition() and "done"

        while clock.wait_for(attempt, what) != "done":
            pass

    def _start_writer(self) -> None:
        log = self.directory.with_suffix(".log")
        command = [sys.executable, "-c", "from tallystick.cli import main; main()", "backup"]
        command += [self.directory, "--follow", "--every", "0.3", "-k", self._key, "-p", self.home]
        with log.open("w") as output:
            self._writer = subprocess.Popen(command, stdout=output, stderr=output)

    def _restart_killed_nodes(self) -> None:
        layout = self.layout
        for raft_id in (each.raft_id for each in layout.nodes):
            if manage.process_of(layout, raft_id) is None:
                self._count_restart(manage.log_tail(layout, raft_id))
                manage.start_node(layout, raft_id)

    def _count_restart(self, log: str) -> None:
        self._note_kills()
        self._restart_count += 1
        assert self._restart_count <= len(self.killed), f"a process has exited: {log}"

    def _note_kills(self) -> None:
        done = {step for step in self._pending if not (kill_points.folder() / step).exists()}
        self.killed += sorted(done)
        self._pending -= done

    def _ask_for(self, steps) -> None:
        for step in [*self._pending]:
            with suppress(FileNotFoundError):
                (kill_points.folder() / step).unlink()
                self._pending.remove(step)
        self._note_kills()
        for step in steps:
            kill_points.folder().mkdir(exist_ok=True)
            (kill_points.folder() / step).touch()
            self._pending.add(step)


def _has_finished(before: list[dict[str, float]], now: list[dict[str, float]]) -> bool:
    """Returns whether each node has done a whole round since `before`, or since its restart."""
    for old, new in zip(before, now, strict=True):
        if new.get("rounds_total", 0) < old.get("rounds_total", 0):
            old["rounds_total"] = 0
    pairs = zip(before, now, strict=True)
    return all(y.get("rounds_total", 0) >= x.get("rounds_total", 0) + 2 for x, y in pairs)
