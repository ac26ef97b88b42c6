"""Benchmarks a local etcd cluster with etcd's own `benchmark` tool.

One put of 256 bytes stands for one transfer, a linearizable get for a balance, and a range for a
page of history. The tool takes a number of requests instead of a duration, so a short warm-up run
estimates how many are needed.
"""

import math
import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Final, Self

from tallystick_cluster.layout import free_addresses
from tallystick_loadtests.baselines.baseline_interface import RunStatistics, parse_version
from tallystick_loadtests.baselines.etcd_api import idle_watches, numbered_key, put_keys
from tallystick_loadtests.baselines.programs import (
    ANSWER_TIMEOUT_S,
    Programs,
    environment_without,
    wait_until,
)
from tallystick_loadtests.distance.proxy import DelayingProxy
from tallystick_loadtests.errors import PeerFailedError, PeerMissingError
from tallystick_loadtests.profiles import (
    CLIENT_PROFILES,
    PAGE_RECORDS,
    READ_PROFILES,
    SHAPES,
    Profile,
)
from tallystick_loadtests.session import Settings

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

_PUT: Final = ("put", f"--val-size={VALUE_BYTES}", f"--key-space-size={KEYS}")
_REQUESTS: Final = {
    Profile.BALANCES: ("range", numbered_key(0), "--consistency=l"),
    Profile.HISTORY: ("range", numbered_key(0), numbered_key(PAGE_RECORDS), "--consistency=l"),
}
_FIGURES: Final = (
    re.compile(r"^\s*Requests/sec:\s*(\S+)$", re.MULTILINE),
    re.compile(r"^\s*50% in (\S+) secs", re.MULTILINE),
    re.compile(r"^\s*99% in (\S+) secs", re.MULTILINE),
)
_ERRORS: Final = re.compile(r"^Error distribution:\s*(.*)", re.MULTILINE | re.DOTALL)


class Etcd:
    """The etcd baseline, in which one put stands for one transfer."""

    profiles = (Profile.LONE, Profile.CALLERS, *CLIENT_PROFILES, *READ_PROFILES)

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

    def measure(self, settings: Settings, directory: Path) -> RunStatistics:
        """Starts a cluster, warms it up and measures it for about the ledger's duration."""
        programs = Programs(directory, environment_without("ETCD_"))
        with ExitStack() as stack:
            endpoints = stack.enter_context(
                self._cluster(programs, settings.nodes, settings.rtt_ms)
            )
            if settings.profile in READ_PROFILES:
                put_keys(endpoints[0], PAGE_RECORDS, VALUE_BYTES)
            if settings.profile is Profile.WATCHES:
                stack.enter_context(idle_watches(_leader(endpoints)))
            load = partial(self._load, programs, endpoints, settings)
            count = FIRST_PUTS
            warm = load(count)
            while count < warm.transfers_per_s * min(WARM_UP_S, settings.seconds):
                count *= 4
                warm = load(count)
            per_s = settings.transfers_per_s or warm.transfers_per_s
            return load(max(FIRST_PUTS, round(per_s * settings.seconds)))

    @contextmanager
    def _cluster(self, programs: Programs, members: int, rtt_ms: int) -> Iterator[list[str]]:
        """Runs an etcd cluster and yields its client addresses once it is healthy."""
        addresses = free_addresses(2 * members)
        clients, peers = addresses[:members], addresses[members:]
        with ExitStack() as stack:
            published = peers
            if rtt_ms:
                proxy = stack.enter_context(DelayingProxy())
                published = [proxy.forward(peer, rtt_ms) for peer in peers]
            everybody = ",".join(f"m{at}=http://{peer}" for at, peer in enumerate(published))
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
                        f"--initial-advertise-peer-urls=http://{published[number]}",
                        f"--initial-cluster={everybody}",
                        "--log-level=warn",
                    )
                )
                for number, (client, peer) in enumerate(zip(clients, peers, strict=True))
            ]
            wait_until(lambda: all(map(_is_healthy, clients)), servers)
            yield clients

    def _load(
        self, programs: Programs, endpoints: list[str], settings: Settings, count: int
    ) -> RunStatistics:
        shape, rate = SHAPES[settings.profile], round(settings.transfers_per_s or 0)
        clients = shape.open_window if rate else shape.window
        sharing = (
            1 if settings.profile in (*CLIENT_PROFILES, *READ_PROFILES) else CLIENTS_PER_CONNECTION
        )
        rounds = math.ceil(count / clients)
        if not rate:  # at a distance, a partly filled last round would lower etcd's rate
            count = rounds * clients
        waiting_s = count / rate if rate else rounds * settings.rtt_ms / MS_PER_S
        return parse(
            programs.run(
                self._load_tool,
                *_REQUESTS.get(settings.profile, _PUT),
                f"--endpoints={','.join(endpoints)}",
                "--target-leader",
                f"--clients={clients}",
                f"--conns={max(1, shape.window // sharing)}",
                f"--rate={rate}",
                f"--total={count}",
                "--precise",
                timeout_s=10 * settings.seconds + waiting_s + ANSWER_TIMEOUT_S,
            )
        )


def _leader(endpoints: list[str]) -> str:
    for address in endpoints:
        with closing(HTTPConnection(address, timeout=ANSWER_TIMEOUT_S)) as connection:
            connection.request("GET", "/metrics")
            if b"\netcd_server_is_leader 1" in connection.getresponse().read():
                return address
    raise PeerFailedError("etcd has no leader")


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
