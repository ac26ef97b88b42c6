"""Benchmarks PostgreSQL with synchronous replication, using `pgbench`.

All connections use Unix sockets in a private directory, which is faster than loopback TCP and keeps
other users out.

PostgreSQL refuses to run as root, which is common in containers. Its programs then run as the user
`postgres`.
"""

import math
import os
import pwd
import re
import shutil
import signal
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, Self

from tallystick_cluster.latencies import quantiles
from tallystick_loadtests.baselines.baseline_interface import RunStatistics, parse_version
from tallystick_loadtests.baselines.programs import (
    ANSWER_TIMEOUT_S,
    Programs,
    Server,
    environment_without,
    wait_until,
)
from tallystick_loadtests.baselines.sql import MANY, ONE, SCHEMA
from tallystick_loadtests.errors import PeerFailedError, PeerMissingError
from tallystick_loadtests.profiles import SHAPES, Profile
from tallystick_loadtests.session import Settings

PROGRAMS: Final = ("initdb", "pg_basebackup", "pgbench", "postgres", "psql")
# Debian installs the programs outside PATH, in one directory per version.
DEBIAN: Final = Path("/usr/lib/postgresql")
USER: Final = "postgres"
# Only part of the socket's name; nothing listens on the network.
PORT: Final = "5432"
US_PER_MS: Final = 1_000

SETTINGS: Final = {
    "listen_addresses": "",
    "fsync": "on",
    "synchronous_commit": "on",
    # Realistic settings for this machine size. A checkpoint would skew only some of the runs.
    "shared_buffers": "1GB",
    "max_wal_size": "8GB",
    "checkpoint_timeout": "15min",
}
_SYNCHRONOUS: Final = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'"
_RATE: Final = re.compile(r"^tps = ([\d.]+)", re.MULTILINE)
_FAILED: Final = re.compile(r"^number of failed transactions: ([1-9].*)", re.MULTILINE)


class Postgres:
    profiles = (Profile.LONE, Profile.CALLERS, Profile.BULK)

    def __init__(self, binaries: Path, user: pwd.struct_passwd | None, version: str) -> None:
        self.title = f"PostgreSQL {version}"
        self._binaries = binaries
        self._user = user

    @classmethod
    def find(cls, directory: Path) -> Self:
        """Finds the PostgreSQL programs and checks that they can access `directory`.

        Searches PATH, then Debian's directories.

        Raises:
            PeerMissingError: The programs were not found, or no suitable user can run them.
        """
        versions = sorted(
            DEBIAN.glob("*/bin"), key=lambda path: _directory_version(path.parent), reverse=True
        )
        places = [*map(Path, os.get_exec_path()), *versions]
        binaries = next((place for place in places if _has_all(place)), None)
        if binaries is None:
            raise PeerMissingError(
                f"PostgreSQL not found: no directory on PATH or in {DEBIAN}/*/bin contains "
                f"{', '.join(PROGRAMS)}. On Debian and Ubuntu, install it with: apt install "
                "postgresql"
            )
        programs = Programs(directory, environment_without("PG"), _non_root_user())
        try:
            programs.run("test", "-x", directory)
        except PeerFailedError as error:
            raise PeerMissingError(
                f"PostgreSQL refuses to run as root, and the user {USER} cannot access "
                f"{directory}: choose another directory with --dir"
            ) from error
        version = parse_version(programs.run(binaries / "postgres", "--version"))
        return cls(binaries, programs.user, version)

    def measure(self, settings: Settings, directory: Path) -> RunStatistics:
        """Starts the servers, creates the schema and runs `pgbench`.

        The number of servers equals a majority of the ledger's nodes.
        """
        # Socket paths are limited to about 100 characters, which `directory` may already exceed.
        with TemporaryDirectory(prefix="tallystick-") as sockets:
            connection = {"PGHOST": sockets, "PGPORT": PORT, "PGUSER": USER, "PGDATABASE": USER}
            programs = Programs(directory, environment_without("PG") | connection, self._user)
            programs.chown(directory)
            programs.chown(Path(sockets))
            with self._servers(programs, standbys=settings.nodes // 2):
                self._query(programs, SCHEMA)
                return self._load(programs, settings.profile, settings.seconds)

    def _load(self, programs: Programs, profile: Profile, seconds: float) -> RunStatistics:
        shape = SHAPES[profile]
        script = programs.write("load.sql", MANY if profile is Profile.BULK else ONE)
        output = programs.run(
            self._binaries / "pgbench",
            "--no-vacuum",
            "--protocol=prepared",
            f"--file={script}",
            f"--define=accounts={shape.accounts_each}",
            f"--define=transfers={shape.transfers_per_message}",
            f"--client={shape.window}",
            f"--jobs={min(shape.window, os.cpu_count() or 1)}",
            f"--time={math.ceil(seconds)}",
            "--log",
            "--log-prefix=latencies",
            timeout_s=2 * seconds + ANSWER_TIMEOUT_S,
        )
        logs = "".join(path.read_text() for path in programs.directory.glob("latencies.*"))
        return parse(output, logs, shape.transfers_per_message)

    @contextmanager
    def _servers(self, programs: Programs, *, standbys: int) -> Iterator[None]:
        """Runs a primary and its standbys, yielding once all standbys are synchronous."""
        primary = programs.directory / "primary"
        making = (f"--username={USER}", "--auth=trust", "--encoding=UTF8", "--no-locale")
        self._run(programs, "initdb", f"--pgdata={primary}", "--no-sync", *making)
        with ExitStack() as stack:
            waited_for = f"{standbys} (*)" if standbys else ""
            servers = [stack.enter_context(self._server(programs, primary, 0, waited_for))]
            wait_until(lambda: self._query_is_true(programs, "SELECT 1", "1"), servers)
            for number in range(1, standbys + 1):
                data = programs.directory / f"standby{number}"
                copying = ("--write-recovery-conf", "--checkpoint=fast", "--no-sync")
                self._run(programs, "pg_basebackup", f"--pgdata={data}", *copying)
                servers.append(stack.enter_context(self._server(programs, data, number, "")))
            wait_until(lambda: self._query_is_true(programs, _SYNCHRONOUS, str(standbys)), servers)
            yield

    def _server(
        self, programs: Programs, data: Path, number: int, waited_for: str
    ) -> AbstractContextManager[Server]:
        settings = SETTINGS | {
            "unix_socket_directories": programs.environment["PGHOST"],
            "port": str(int(PORT) + number),
            "synchronous_standby_names": waited_for,
        }
        options = [f"--{name}={value}" for name, value in settings.items()]
        # SIGQUIT means "immediate shutdown", which skips the checkpoint of this throwaway data.
        return programs.serving(
            data.name, self._binaries / "postgres", "-D", data, *options, stop=signal.SIGQUIT
        )

    def _run(self, programs: Programs, name: str, *options: str) -> str:
        return programs.run(self._binaries / name, *options)

    def _query(self, programs: Programs, sql: str) -> str:
        options = ("--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1")
        return self._run(programs, "psql", *options, f"--command={sql}").strip()

    def _query_is_true(self, programs: Programs, sql: str, answer: str) -> bool:
        try:
            return self._query(programs, sql) == answer
        except PeerFailedError:
            return False


def _has_all(directory: Path) -> bool:
    return all(shutil.which(name, path=str(directory)) for name in PROGRAMS)


def _directory_version(version: Path) -> float:
    """Returns the version in a Debian directory name, or 0 if it is not a number."""
    try:
        return float(version.name)
    except ValueError:
        return 0.0


def _non_root_user() -> pwd.struct_passwd | None:
    """Returns the `postgres` user if running as root, which PostgreSQL does not allow.

    Returns None for any other user.

    Raises:
        PeerMissingError: The process runs as root and the `postgres` user does not exist.
    """
    if os.geteuid() != 0:
        return None
    try:
        return pwd.getpwnam(USER)
    except KeyError as error:
        raise PeerMissingError(
            f"PostgreSQL refuses to run as root, and there is no user {USER} to run it as. Run the "
            f"benchmark as another user, or create that one: useradd --system {USER}"
        ) from error


def parse(output: str, logs: str, transfers_each: int) -> RunStatistics:
    """Parses throughput from `pgbench` output and latency from its transaction logs.

    Args:
        output: The summary. Older versions print two rates; the last excludes connection time.
        logs: One line per transaction, with the latency in microseconds as the third field.
        transfers_each: Number of transfers per transaction.

    Raises:
        PeerFailedError: Some transactions failed, or none completed.
    """
    if failed := _FAILED.search(output):
        raise PeerFailedError(f"pgbench reports failed transactions: {failed[1]}")
    rates = _RATE.findall(output)
    latencies_ms = [int(line.split()[2]) / US_PER_MS for line in logs.splitlines()]
    if not rates or not latencies_ms:
        raise PeerFailedError(f"pgbench completed no transactions: {output[-500:]}")
    found = quantiles(latencies_ms)
    return RunStatistics(round(float(rates[-1]) * transfers_each, 1), found["p50"], found["p99"])
