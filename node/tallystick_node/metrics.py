"""Prometheus metrics: a histogram for each phase of the write path, and gauges.

Each node has its own registry, so that several can run in one test process. Durations are in
seconds, by Prometheus convention.
"""

import math
import socket
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from itertools import accumulate
from socketserver import ThreadingMixIn
from threading import Thread
from typing import Final
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

import grpc
from prometheus_client import CollectorRegistry, Counter, Gauge, make_wsgi_app
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from tallystick_ledger.codes import FIRST_RESULT_CODE, Code
from tallystick_node.capacities import Capacities, Pool, SharedCapacity
from tallystick_node.listener import listen, listen_error

# From 50 µs (a small verification) to 10 s (a disk in trouble).
BUCKETS_S: Final = (
    0.00005,
    0.0001,
    0.00025,
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
)
# The metrics that other parts of the node register when they start, with their descriptions.
GAUGES: Final = {
    "ready": "1 if the node votes and is up to date",
    "next_sequence": "Sequence number of the next record. Its slope is the ledger's throughput",
    "disk_free_bytes": "Free bytes on the disk that holds the store",
    "disk_low": "1 while the disk is nearly full",
    "disk_full": "1 while the node rejects new writes because its disk is full",
    "disk_seconds_left": (
        "Seconds until the node rejects writes, if free space keeps falling as it has. +Inf if it "
        "is not falling"
    ),
    "disk_filling": "1 while a lasting trend will fill the disk within three days",
    "memory_bytes": "Resident memory of the node",
    "memory_limit_bytes": "Resident memory, plus what the machine and the cgroup still have free",
    "state_bytes": "Approximate size of a snapshot. A start needs this much additional memory",
    "certificate_seconds_left": "Seconds until the node's TLS certificate expires",
    "ca_seconds_left": "Seconds until the CA that signed the node's certificate expires",
    "last_backup_timestamp_seconds": (
        "Unix time of the last backup that was reported to this node, or 0"
    ),
    "keys_changed_timestamp_seconds": (
        "Unix time at which the node's private key was written. An earlier key backup is useless"
    ),
    "damaged_segments": "Number of damaged segments that are not repaired yet",
    "history_unwritten_records": "Number of records whose history index entries are only in memory",
    "archive_verified_epoch": "Last epoch that the node has verified",
    "archive_signed_epoch": "Last epoch that a majority has signed",
    "archive_signed_age_seconds": (
        "Age, in log time, of the oldest block that is in no signed epoch. Normally under a day"
    ),
    "archive_base_sequence": "First record after the snapshot from which the node replays, or 0",
    "archive_first_local_sequence": "First record on the node's disk",
    "archive_lag_records": "Applied records that the node has not yet rebuilt into epochs",
    "archive_local_bytes": "Size of the node's copies of epochs, in `db/epochs`",
}
COUNTERS: Final = {
    "scrubbed_bytes": "Bytes of log that the scrubber has verified",
    "scrub_passes": "Number of completed scrubs of all segments",
    "segments_repaired": "Number of segments repaired from peers",
    "archive_rounds": "Number of finished checks of the archive",
    "archive_failures": "Number of failed steps of signing, installing or deleting",
}


class PhaseHistogram(Collector):
    """A lock-free latency histogram that only one thread at a time may update.

    The library's histogram costs two locks and five calls per observation, and a payment makes
    sixteen observations.
    """

    def __init__(self, name: str, text: str) -> None:
        self._name, self._text = name, text
        self._counts = [0] * (len(BUCKETS_S) + 1)
        self._sum_s = 0.0

    @property
    def count(self) -> int:
        return sum(self._counts)

    def observe(self, took_s: float) -> None:
        self._counts[bisect_left(BUCKETS_S, took_s)] += 1
        self._sum_s += took_s

    def collect(self) -> list[HistogramMetricFamily]:
        """Returns the histogram for a scrape. Safe to call from any thread."""
        bounds = map(floatToGoString, (*BUCKETS_S, math.inf))
        buckets = list(zip(bounds, accumulate(self._counts.copy()), strict=True))
        return [HistogramMetricFamily(self._name, self._text, buckets, self._sum_s)]


class _SyncCountCollector(Collector):
    def __init__(self, syncs: PhaseHistogram) -> None:
        self._syncs = syncs

    def collect(self) -> list[CounterMetricFamily]:
        name, text = "tallystick_synced_groups", ("Number of log write groups synced to disk")
        return [CounterMetricFamily(name, text, self._syncs.count)]


class LabeledGauge(Collector):
    """A gauge with one label. The scraping thread calls `read` for the value of each label."""

    def __init__(self, registry: CollectorRegistry, name: str, label: str, text: str) -> None:
        self._name, self._label, self._text = f"tallystick_{name}", label, text
        self.read: Callable[[], Mapping[str, float]] = dict
        registry.register(self)

    def collect(self) -> list[GaugeMetricFamily]:
        family = GaugeMetricFamily(self._name, self._text, labels=[self._label])
        for label, value in self.read().items():
            family.add_metric([label], value)
        return [family]


class PoolMetrics(Collector):
    """The use of each pool in `capacities`, read at each scrape."""

    def __init__(self) -> None:
        self.capacities: Capacities = {pool: SharedCapacity(0) for pool in Pool}

    def collect(self) -> list[GaugeMetricFamily | CounterMetricFamily]:
        pools = ", ".join(f"`{pool}`" for pool in Pool)
        size = GaugeMetricFamily(
            "tallystick_pool_size", f"Size of a pool that clients share: {pools}", labels=["pool"]
        )
        used = GaugeMetricFamily(
            "tallystick_pool_used", "How much of a pool clients hold", labels=["pool"]
        )
        refusals = CounterMetricFamily(
            "tallystick_pool_refusals",
            "Number of times that a host or principal was refused more of a pool",
            labels=["pool"],
        )
        for pool, capacity in self.capacities.items():
            size.add_metric([pool], capacity.size)
            used.add_metric([pool], capacity.taken)
            refusals.add_metric([pool], capacity.refusal_count)
        return [size, used, refusals]


class WritePathMetrics:
    """Latency histograms for the phases of the write path.

    Attributes:
        admit: From a message's arrival to the end of its admission and verification.
        verify: Verifying one batch of signatures, on the leader.
        block_check: Validating the blocks of one append, on a follower.
        order: Building a block and proposing it to Raft.
        persist: Writing a group of log entries, excluding the fsync.
        sync: The fsync of a group.
        replicate: From proposal to commit.
        apply: Applying one block and writing its derived rows.
        answer: From proposal to response.
        vouchers_verified: Number of VOUCHER signatures that were batch-verified with their block.
    """

    def __init__(self, registry: CollectorRegistry) -> None:
        def phase(name: str, text: str) -> PhaseHistogram:
            made = PhaseHistogram(f"tallystick_{name}_seconds", text)
            registry.register(made)
            return made

        self.admit = phase("admit", "Time from a message's arrival to the end of its verification")
        self.verify = phase("verify", "Time to verify one batch of signatures on the leader")
        self.block_check = phase(
            "block_check", "Time to validate the blocks of one append on a follower"
        )
        self.order = phase("order", "Time to build a block and propose it to Raft")
        self.persist = phase(
            "persist", "Time to write one group of log entries, excluding the fsync"
        )
        self.sync = phase("sync", "Time to fsync one group of log entries")
        registry.register(_SyncCountCollector(self.sync))
        self.replicate = phase("replicate", "Time from a block's proposal to its commit")
        self.apply = phase("apply", "Time to apply one block and write its derived rows")
        self.answer = phase(
            "answer", "Time from a block's proposal to the responses to its clients"
        )
        self.vouchers_verified = Counter(
            "tallystick_vouchers_verified",
            "Number of voucher signatures that were batch-verified with their block",
            registry=registry,
        )
        rejected = Counter(
            "tallystick_rejected_envelopes",
            "Number of submitted envelopes that got a rejection, such as OVERLOADED. It excludes "
            "records that the ledger's rules refuse, and calls over a connection's call limit",
            ["code"],
            registry=registry,
        )
        self._rejected = {
            code.value: rejected.labels(code.name) for code in Code if 0 < code < FIRST_RESULT_CODE
        }

    def count_rejections(self, codes: bytes) -> None:
        """Counts the rejections in a response, given the low byte of each envelope's code."""
        if codes.count(0) < len(codes):
            for code in self._rejected.keys() & codes:
                self._rejected[code].inc(codes.count(code))


class ReplicaMetrics:
    """Metrics for Raft state, elections and alarms.

    Attributes:
        term, leader: Updated on each change of role or term.
        commit_index, applied_index, last_index: Read at each scrape.
        peers_connected, voters, learners, lag: Updated periodically (consensus/status.py).
        elections: Number of times this node became the leader.
        refused_frames: Number of rejected frames from peers, by reason.
        alarms: Number of alarms, by kind.
    """

    def __init__(self, registry: CollectorRegistry) -> None:
        def gauge(name: str, text: str) -> Gauge:
            return Gauge(f"tallystick_{name}", text, registry=registry)

        self.term = gauge("term", "Raft term")
        self.leader = gauge("is_leader", "1 if this node is the Raft leader, otherwise 0")
        self.commit_index = gauge(
            "commit_index", "Highest log index that this node knows to be committed"
        )
        self.applied_index = gauge(
            "applied_index", "Highest log index applied to the state machine"
        )
        self.last_index = gauge("last_index", "Index of the last entry in this node's log")
        self.peers_connected = gauge("peers_connected", "Number of other members connected")
        self.voters = gauge("voters", "Number of voting members")
        self.learners = gauge("learners", "Number of non-voting members")
        self.lag = LabeledGauge(
            registry,
            "follower_lag_entries",
            "peer",
            "Number of log entries that a follower or learner has not acknowledged. Only the "
            "leader reports it. For a peer that it has not reached since its election, it "
            "counts only later entries",
        )
        self.elections = Counter(
            "tallystick_elections_won", "Times this node became leader", registry=registry
        )
        self.refused_frames = Counter(
            "tallystick_refused_frames",
            "Number of frames from peers that were rejected, by reason",
            ["reason"],
            registry=registry,
        )
        self.alarms = Counter(
            "tallystick_alarms",
            "Number of alarms that need an operator's attention, by kind",
            ["kind"],
            registry=registry,
        )


class NodeMetrics:
    """All metrics of one node, in a registry of their own."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self.write_path = WritePathMetrics(self.registry)
        self.replica = ReplicaMetrics(self.registry)
        self.state_rows = LabeledGauge(
            self.registry, "state_rows", "table", "Number of rows in a table of the state"
        )
        self.quota_ratios = LabeledGauge(
            self.registry,
            "quota_used_ratio",
            "quota",
            "Highest share of a quota that any principal has used. At 1, its writes are refused",
        )
        self.pools = PoolMetrics()
        self.registry.register(self.pools)
        refused = Counter(
            "tallystick_refused_calls",
            "Number of client calls that the node ended with an error, by gRPC status. "
            "RESOURCE_EXHAUSTED includes calls and streams for which a pool had no room",
            ["code"],
            registry=self.registry,
        )
        errors = (code for code in grpc.StatusCode if code is not grpc.StatusCode.OK)
        self._refused = {code.name: refused.labels(code.name) for code in errors}

    def count_refusal(self, code: grpc.StatusCode) -> None:
        self._refused[code.name].inc()

    def register_gauge(self, name: str, read: Callable[[], float]) -> None:
        """Registers one of `GAUGES`, whose value is computed by `read` at each scrape."""
        Gauge(f"tallystick_{name}", GAUGES[name], registry=self.registry).set_function(read)

    def register_counter(self, name: str) -> Counter:
        """Registers and returns one of `COUNTERS`."""
        return Counter(f"tallystick_{name}", COUNTERS[name], registry=self.registry)


def serve_metrics(
    metrics: NodeMetrics, address: str, not_ready: Callable[[], str]
) -> Callable[[], None]:
    """Starts the Prometheus HTTP endpoint and returns a function that stops it.

    `address` is HOST:PORT, with IPv6 hosts in brackets. `GET /ready` calls `not_ready` on the
    request's thread, and responds with 503 if it returns a reason.

    Raises:
        AddressTakenError: The address is in use or is not local.
        StartRefusedError: The socket cannot be opened, for example for lack of file descriptors.
        ValueError: `address` is not HOST:PORT.
    """
    host, _, port = address.rpartition(":")
    try:
        sockets = listen(f"{host or '127.0.0.1'}:{port}")
    except OSError as error:
        raise listen_error("listen_metrics", address, error) from error

    scrape = make_wsgi_app(metrics.registry)

    def route(request: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        if request["PATH_INFO"].rstrip("/") != "/ready":
            body: Iterable[bytes] = scrape(request, start_response)
            return body
        reason = not_ready()
        status = "503 Service Unavailable" if reason else "200 OK"
        start_response(status, [("Content-Type", "text/plain; charset=utf-8")])
        return [f"not ready: {reason}\n".encode() if reason else b"ready\n"]

    servers = [_MetricsServer(each, route) for each in sockets]
    threads = [Thread(target=each.serve_forever, daemon=True) for each in servers]
    for thread in threads:
        thread.start()

    def stop() -> None:
        for server, thread in zip(servers, threads, strict=True):
            server.shutdown()
            server.server_close()
            thread.join()

    return stop


class _SilentHandler(WSGIRequestHandler):
    def log_message(self, *_: object) -> None:
        """Keeps each scrape out of the node's log."""


class _MetricsServer(ThreadingMixIn, WSGIServer):
    """Serves on a socket of the node's own listener, which takes IPv6 on 0.0.0.0 too."""

    daemon_threads = True

    def __init__(self, listening: socket.socket, application: WSGIApplication) -> None:
        self.address_family = listening.family
        super().__init__(listening.getsockname(), _SilentHandler, bind_and_activate=False)
        self.socket.close()
        self.socket, (self.server_name, self.server_port) = listening, listening.getsockname()[:2]
        self.setup_environ()
        self.set_app(application)
