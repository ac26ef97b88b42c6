"""Runs a private PostgreSQL server, by default on loopback, which a test can kill and restart."""

import atexit
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any

import psutil
import psycopg

from tallystick_cluster.layout import free_addresses

USER, PASSWORD = "tallystick", "password-of-the-tests"
_START_S = 120
_SETTINGS = {
    "unix_socket_directories": "",
    "fsync": "off",  # a killed process loses nothing that it has written
    "shared_buffers": "16MB",
    "dynamic_shared_memory_type": "mmap",  # in the data directory, so that a kill leaks none
}


class PostgreSQL:
    """A server with its data in `directory`. PostgreSQL refuses to run as root."""

    def __init__(self, directory: Path, address: str = "") -> None:
        self._programs = _find_programs()
        self._directory = directory
        self._process: subprocess.Popen[bytes] | None = None
        self._databases = 0
        self._address = address or free_addresses(1)[0]
        self._options: dict[str, Any] = {"cwd": directory, "stdin": subprocess.DEVNULL}
        if os.geteuid() == 0:
            users = {each.pw_name: each for each in pwd.getpwall()}
            user = users.get("postgres") or users["nobody"]
            os.chown(directory, user.pw_uid, user.pw_gid)
            self._options |= {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}

    def run_initdb(self) -> None:
        (self._directory / "password").write_text(PASSWORD)
        (self._directory / "password").chmod(0o644)
        options = f"-D data -U {USER} -A scram-sha-256 --pwfile password -E UTF8 --no-locale -N"
        initdb = self._spawn("initdb", *options.split())
        assert initdb.wait() == 0, self._log
        with (self._directory / "data/pg_hba.conf").open("a") as rules:
            rules.write("host all all 10.0.0.0/8 scram-sha-256\n")  # for pods and containers

    def create_database(self) -> str:
        """Creates an empty database, and returns its URL."""
        self._databases += 1
        name = f"gateway{self._databases}"
        with psycopg.connect(self._url("postgres"), autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {name}")
        return self._url(name)

    def start(self) -> None:
        """Starts the server, and waits until it accepts connections."""
        host, _, port = self._address.rpartition(":")
        settings = _SETTINGS | {"listen_addresses": host, "port": port}
        options = (f"--{name}={value}" for name, value in settings.items())
        self._process = self._spawn("postgres", "-D", "data", *options)
        self._wait_for(self._process, self._url("postgres"))

    @contextmanager
    def pooled(self, url: str) -> Iterator[str]:
        """Yields a database's URL behind PgBouncer, whose clients share one session."""
        program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
        assert program, "This test needs PgBouncer: apt-get install pgbouncer"
        (address,) = free_addresses(1)
        port, own_port = (x.rpartition(":")[2] for x in (self._address, address))
        (file := self._directory / "pgbouncer.ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={port} user={USER} password={PASSWORD}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {own_port}\nunix_socket_dir =\n"
            "auth_type = any\npool_mode = transaction\ndefault_pool_size = 1\n"
        )
        file.chmod(0o644)
        with self._spawn(program, file.name) as process:
            try:
                self._wait_for(process, pooled := url.replace(self._address, address))
                yield pooled
            finally:
                process.kill()

    def _wait_for(self, process: subprocess.Popen[bytes], url: str) -> None:
        deadline = time.monotonic() + _START_S
        while process.poll() is None and time.monotonic() < deadline:
            with suppress(psycopg.OperationalError), psycopg.connect(url):
                return
            time.sleep(0.1)
        raise RuntimeError(f"The server did not start:\n{self._log}")

    def kill(self) -> None:
        """Sends SIGKILL to the server and all its backends."""
        assert self._process is not None
        server = psutil.Process(self._process.pid)
        server.suspend()  # so that it starts no more backends
        backends = server.children()
        for each in (*backends, server):
            with suppress(psutil.NoSuchProcess):
                each.kill()
        self._process.wait()
        for each in backends:  # a new server refuses to start while one has the shared memory
            with suppress(psutil.NoSuchProcess):
                while each.status() != psutil.STATUS_ZOMBIE:
                    time.sleep(0.01)

    def stop(self) -> None:
        if self._process is not None:
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait()

    @property
    def _log(self) -> str:
        return (self._directory / "log").read_text()

    def _url(self, database: str) -> str:
        query = "" if self._address.startswith("127.") else "?sslmode=disable"  # it has no TLS
        return f"postgresql://{USER}:{PASSWORD}@{self._address}/{database}{query}"

    def _spawn(self, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        with (self._directory / "log").open("ab") as log:
            command = [self._programs / program, *arguments]
            return subprocess.Popen(command, stdout=log, stderr=log, **self._options)


@contextmanager
def running(address: str = "") -> Iterator[PostgreSQL]:
    """Yields a running server. Its data is outside pytest's directories, which are private."""
    with tempfile.TemporaryDirectory(prefix="tallystick-postgresql-") as directory:
        server = PostgreSQL(Path(directory), address)
        subprocess.run(["cp", "-a", f"{_prepared_server().name}/data", directory], check=True)
        try:
            server.start()
            yield server
        finally:
            server.stop()


@cache
def _prepared_server() -> tempfile.TemporaryDirectory:
    """Runs `initdb` once, in a directory that lasts as long as this process."""
    folder = tempfile.TemporaryDirectory(prefix="tallystick-postgresql-")
    atexit.register(folder.cleanup)
    PostgreSQL(Path(folder.name)).run_initdb()
    return folder


def _find_programs() -> Path:
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    initdb = debian[-1] if debian else shutil.which("initdb")
    if initdb is None:
        raise RuntimeError("These tests need PostgreSQL: apt-get install postgresql")
    return Path(initdb).resolve().parent
