"""Measures what `[archive]` and `backup --follow` cost a cluster under full load.

    python -m tallystick_loadtests.archive

Clusters with and without an archive take turns. Each figure is the median over the pairs.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Final

from rich.console import Console

from tallystick import Client, SigningKey
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.profile import CLIENT_DIRECTORY
from tallystick_admin.backup.archive.files import Backup
from tallystick_cluster.layout import ClusterLayout, write_client_profile
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_ledger.ids import operator_principal
from tallystick_ledger.records.kinds import Scope
from tallystick_loadtests.errors import InvalidRunError
from tallystick_loadtests.profiles import Profile
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.session import START_TIMEOUT_S, Session
from tallystick_node.config import CONFIG_FILE

PAIRS: Final = 3
SECONDS: Final = 8
CATCH_UP_TIMEOUT_S: Final = 300
TALLYSTICK: Final = Path(sys.executable).with_name("tallystick")


@contextmanager
def archiving(
    layout: ClusterLayout, archive: Path, every_s: float = 1
) -> Iterator[subprocess.Popen[bytes]]:
    """Restarts the nodes with an archive, and yields the process that keeps writing it.

    That process is `tallystick backup --follow`, which reads the log with a new AUDIT key. A single
    backup first creates the archive. Raises `InvalidRunError` if the process exits early.
    """
    key, key_path = SigningKey(os.urandom(32)), layout.directory / "audit.key"
    with Client(
        layout.endpoints, layout.genesis, tls=layout.ca_pem, signer=layout.operator_key
    ) as client:
        client.keys.add(key, Scope.AUDIT)
    operator = operator_principal(layout.ledger_id, 0)
    write_key_file(key_path, new_key_file(key.seed, "audit", operator))
    write_client_profile(layout)
    profile = layout.directory / CLIENT_DIRECTORY
    command: list[str | Path] = [TALLYSTICK, "backup", archive, "-p", profile, "-k", key_path]
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
    stop_nodes(layout)
    for node in layout.nodes:
        with (layout.node_directory(node.raft_id) / CONFIG_FILE).open("a") as file:
            file.write(f'\n[archive]\nurl = "{archive}"\n')
    start_all(layout, START_TIMEOUT_S)
    command += ["--follow", "--every", str(every_s)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as writer:
        try:
            time.sleep(2)  # lets the writer import its modules before the measurement starts
            yield writer
            if writer.poll() is not None:
                raise InvalidRunError(f"The archive's writer exited with {writer.returncode}.")
        finally:
            writer.kill()


@contextmanager
def new_session(profile: Profile) -> Iterator[Session]:
    with (
        tempfile.TemporaryDirectory() as directory,
        Session.open(Path(directory), 3, profile, Screen(Console(quiet=True))) as session,
    ):
        yield session


def measure_pair(profile: Profile) -> tuple[float, float, float]:
    """Returns the rate with an archive, its ratio to the rate without one, and the seconds that
    the writer needs to catch up after the load.
    """
    with new_session(profile) as session:
        plain = session.step(SECONDS).outcome
    with new_session(profile) as session:
        archive = session.layout.directory / "archive"
        with archiving(session.layout, archive):
            first = Backup(archive).contents.next_sequence
            outcome = session.step(SECONDS).outcome
            ended_s = time.monotonic()
            while Backup(archive).contents.next_sequence < first + outcome.ok_records:
                if time.monotonic() - ended_s > CATCH_UP_TIMEOUT_S:
                    raise InvalidRunError("The archive's writer does not catch up.")
                time.sleep(0.1)
            behind_s = time.monotonic() - ended_s
    rate = outcome.ok_records / outcome.elapsed_s
    return rate, rate / (plain.ok_records / plain.elapsed_s), behind_s


def main() -> None:
    for profile in (Profile.CALLERS, Profile.BULK):
        pairs = [measure_pair(profile) for _ in range(PAIRS)]
        rate, ratio, behind_s = map(median, zip(*pairs, strict=True))
        print(f"{profile}: {rate:,.0f} transfers/s ({ratio:.2f}); archived {behind_s:.1f} s later")


if __name__ == "__main__":
    main()
