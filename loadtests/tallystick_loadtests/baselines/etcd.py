"""Benchmarks a local etcd cluster with etcd's own `benchmark` tool.

One put of 256 bytes stands for one transfer. The tool takes a number of puts instead of a duration,
so a short warm-up run estimates how many are needed.
"""

import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Final, Self

from tallystick_cluster.layout import free_addresses
from tallystick_loadtests.baselines.baseline_interface import RunStatistics, parse_version
from tallystick_loadtests.baselines.programs import (
    ANSWER_TIMEOUT_S,
    Programs,
    environment_without,
    wait_until,
)
from tallystick_loadtests.errors import PeerFailedError, PeerMissingError
from tallystick_loadtests.profiles import SHAPES, Profile

SERVER: Final = "etcd"
LOAD_TOOL: Final = "benchmark"
VALUE_BYTES: Final = 256
KEYS: Final = 100_000
CLIENTS_PER_CONNECTION: Final = 4
# The tool prints no 99th percentile for fewer than 100 puts.
FIRST_PUTS: Final = 200
WARM_UP_S: Final = 0.5
HEALTH_TIMEOUT_S: Final = 1.0
MS_PER_S: Final = 1_000

_FIGURES: Final = (
    re.compile(r"^\s*Requests/sec:\s*(\S+)$", re.MULTILINE),
    re.compile(r"^\s*50% in (\S+) secs", re.MULTILINE),
    re.compile(r"^\s*99% in (\S+) secs", re.MULTILINE),
)
_ERRORS: Final = re.compile(r"^Error distribution:\s*(.*)", re.MULTILINE | re.DOTALL)


class Etcd:
    """The etcd baseline, in which one put stands for one transfer."""

    profiles = (Profile.LONE, Profile.CALLERS)

    def __init__(self, server: str, load_tool: str, version: str) -> None:
        self.title = f"etcd {version}"
        self._server = server
        self._load_tool = load_tool

    @classmethod
    def find(cls) -> Self:
        """Finds `etcd` and `benchmark` on the PATH, or raises `PeerMissingError`."""
        found = {name: shutil.which(name) for name in (SERVER, LOAD_TOOL)}
        server, load_tool = found[SERVER], found[LOAD_TOOL]
        if server is None or load_tool is None:
            missing = " and ".join(name for name, path in found.items() if path is None)
            raise PeerMissingError(
                f"{missing} not found on PATH. The etcd server and its load tool are built with "
                'Go: see "Install the peers" in loadtests/README.md'
            )
        programs = Programs(Path(), environment_without("ETCD_"))
        return cls(server, load_tool, parse_version(programs.run(server, "--version")))

    def measure(
        self, profile: Profile, directory: Path, *, nodes: int, seconds: float
    ) -> RunStatistics:
        """Starts a cluster, warms it up and measures puts for about `seconds`."""
        programs = Programs(directory, environment_without("ETCD_"))
        clients = SHAPES[profile].window
        with self._cluster(programs, nodes) as endpoints:
            count = FIRST_PUTS
            warm = self._put(programs, endpoints, clients, count, ANSWER_TIMEOUT_S)
            while count < warm.transfers_per_s * min(WARM_UP_S, seconds):
                count *= 4
                warm = self._put(programs, endpoints, clients, count, ANSWER_TIMEOUT_S)
            count = max(FIRST_PUTS, round(warm.transfers_per_s * seconds))
            return self._put(programs, endpoints, clients, count, 10 * seconds + ANSWER_TIMEOUT_S)

    @contextmanager
    def _cluster(self, programs: Programs, members: int) -> Iterator[list[str]]:
        """Runs an etcd cluster and yields its client addresses once it is healthy."""
        addresses = free_addresses(2 * members)
        clients, peers = addresses[:members], addresses[members:]
        everybody = ",".join(f"m{number}=http://{peer}" for number, peer in enumerate(peers))
        with ExitStack() as stack:
            servers = [
                stack.enter_context(
                    programs.serving(
                        f"etcd-m{number}",
                        self._server,
                        f"--name=m{number}",
                        f"--data-dir={programs.directory / f'm{number}'}",
                        f"--listen-client-urls=http://{client}",
                        f"--advertise-client-urls=http://{client}",
                        f"--listen-peer-urls=http://{peer}",
                        f"--initial-advertise-peer-urls=http://{peer}",
                        f"--initial-cluster={everybody}",
                        "--log-level=warn",
                    )
                )
                for number, (client, peer) in enumerate(zip(clients, peers, strict=True))
            ]
            wait_until(lambda: all(map(_is_healthy, clients)), servers)
            yield clients

    def _put(
        self,
        programs: Programs,
        endpoints: list[str],
        clients: int,
        count: int,
        timeout_s: float,
    ) -> RunStatistics:
        return parse(
            programs.run(
                self._load_tool,
                "put",
                f"--endpoints={','.join(endpoints)}",
                "--target-leader",
                f"--clients={clients}",
                f"--conns={max(1, clients // CLIENTS_PER_CONNECTION)}",
                f"--total={count}",
                f"--val-size={VALUE_BYTES}",
                f"--key-space-size={KEYS}",
                "--precise",
                timeout_s=timeout_s,
            )
        )


def _is_healthy(address: str) -> bool:
    connection = HTTPConnection(address, timeout=HEALTH_TIMEOUT_S)
    try:
        connection.request("GET", "/health")
        return connection.getresponse().status == 200
    except (OSError, HTTPException):
        return False
    finally:
        connection.close()


def parse(output: str) -> RunStatistics:
    """Parses throughput and latency from the output of etcd's `benchmark` tool.

    Raises:
        PeerFailedError: Some puts failed, or the output could not be parsed.
    """
    if errors := _ERRORS.search(output):
        raise PeerFailedError(f"{LOAD_TOOL} reports errors: {errors[1].strip()}")
    found = [pattern.search(output) for pattern in _FIGURES]
    try:
        per_s, p50_s, p99_s = (float(match[1]) for match in found if match)
    except ValueError as error:
        raise PeerFailedError(
            f"failed to parse the rate and latencies in the output of {LOAD_TOOL}: {output[-500:]}"
        ) from error
    return RunStatistics(round(per_s, 1), round(p50_s * MS_PER_S, 2), round(p99_s * MS_PER_S, 2))
