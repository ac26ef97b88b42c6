"""Runs the benchmark against a real node: its report, and its detection of lost payments."""

import gzip
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from importlib.resources import files
from pathlib import Path
from shutil import rmtree
from tempfile import mkdtemp

import psutil
import pytest
from rich.console import Console
from rocksdict import Rdict
from typer.testing import CliRunner, Result

from tallystick_cluster.manage import PID_FILE
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.limits import BLOCK_HEADER_BYTES, MAX_RECORDS
from tallystick_loadtests.baselines.baseline_interface import BaselineName
from tallystick_loadtests.baselines.comparison import PEERS
from tallystick_loadtests.bench import app
from tallystick_loadtests.durability_check import ROCKS_DIRECTORY
from tallystick_loadtests.errors import PeerMissingError
from tallystick_loadtests.profiles import CLIENT_COUNT, CLIENT_PROFILES, Profile
from tallystick_loadtests.progress import Screen
from tallystick_loadtests.response_counts import header_digests
from tallystick_loadtests.session import READ_NODE, Session
from tallystick_node.applying.segment_writer import SegmentBuilder
from tallystick_node.peers.identity import DATABASE_DIRECTORY, NodeIdentity
from tallystick_node.storage.database import Database
from tallystick_node.storage.log import STATE_KEY
from tallystick_node.storage.row_encoding import StateRow, index_key
from tallystick_node.storage.store import Store

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

FIELDS = [
    *("profile", "nodes", "seconds", "transfers_per_s", "envelopes_per_s", "latency_ms"),
    *("acknowledged", "refused", "lost", "signatures_verified", "fsyncs", "cpu_s", "rss_mib"),
    *("disk_bytes_per_transfer", "machine", "git_commit", "leader_cpu_us_per_transfer"),
]
METERED_FIELDS = ["caught_up_s", "tokens_per_day"]
QUANTILES = ["p50", "p99", "p99_9", "max"]


Run = Callable[..., Result]


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Runs the command in an empty directory."""
    monkeypatch.chdir(tmp_path)
    return lambda *arguments: CliRunner().invoke(app, arguments)


@pytest.fixture
def lone(tmp_path: Path) -> Iterator[Session]:
    """A stopped node that settled transfers one at a time, with one envelope per entry."""
    screen = Screen(Console(quiet=True))
    with Session.open(tmp_path, nodes=1, profile=Profile.LONE, screen=screen) as session:
        session.step(2.0)  # more than ten of each kind on a slow disk, too
        session.stop()
        yield session


def _database(session: Session) -> Database:
    directory = session.layout.node_directory(READ_NODE)
    return Database.open(directory / DATABASE_DIRECTORY / ROCKS_DIRECTORY)


def _value(family: Rdict, key: bytes) -> bytes:
    value: bytes | None = family[key]
    assert value is not None
    return value


def _entry_of(database: Database, digest: bytes) -> bytes:
    """Returns the key of the entry that contains only this envelope."""
    last = StateRow.decode(_value(database.rows, STATE_KEY)).last_index
    for index in range(last, 0, -1):
        digests = header_digests(_value(database.log, index_key(index))[BLOCK_HEADER_BYTES:])
        if digest in digests:
            assert len(digests) == 1
            return index_key(index)
    raise AssertionError("no entry holds the envelope")


def test_acknowledged_envelopes_are_found_in_the_store(lone: Session) -> None:
    assert len(lone.acknowledged.ids) > 10  # sent with the SDK
    assert len(lone.acknowledged.digests) > 10  # sent without it
    assert lone.count_lost() == 0


def test_deleted_entry_is_reported_as_lost(lone: Session) -> None:
    database = _database(lone)
    del database.log[_entry_of(database, lone.acknowledged.digests[-1])]
    database.close()
    assert lone.count_lost() == 1


def test_corrupt_entry_is_reported_as_lost(lone: Session) -> None:
    database = _database(lone)
    key = _entry_of(database, lone.acknowledged.digests[-1])
    payload = bytearray(_value(database.log, key))
    payload[-1] ^= 1  # far from the header that the lookup uses
    database.log[key] = bytes(payload)
    database.close()
    assert lone.count_lost() == 1


def test_sealed_entries_are_found_until_their_segment_is_lost(lone: Session) -> None:
    home = lone.layout.node_directory(READ_NODE)
    store = Store.open(home / DATABASE_DIRECTORY, NodeIdentity.load(home, READ_NODE))
    builder = SegmentBuilder(store, segment_entries=store.last_index // 3)
    while builder.write_next_batch(store.last_index - 3):
        pass
    builder.close()
    _, second = store.segments.paths()
    store.close()
    assert lone.count_lost() == 0
    second.unlink()
    assert lone.count_lost() > 0


def test_json_output_is_one_object_with_the_run_statistics(run: Run) -> None:
    ran = run("--nodes", "1", "--profile", "unary", "--seconds", "0.5", "--json")
    assert ran.exit_code == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert list(figures) == FIELDS
    assert figures["profile"] == "unary"
    assert figures["nodes"] == 1
    assert list(figures["latency_ms"]) == QUANTILES
    latencies = [figures["latency_ms"][name] for name in QUANTILES]
    assert latencies == sorted(latencies)
    assert latencies[0] > 0
    assert figures["acknowledged"] > 0
    assert figures["refused"] == figures["lost"] == 0
    assert figures["signatures_verified"] == {"node1": figures["acknowledged"]}
    assert figures["fsyncs"]["node1"] > 0
    assert set(figures["cpu_s"]) == set(figures["rss_mib"]) == {"client", "node1"}
    # Allow for the rounding of the fields.
    rate = figures["acknowledged"] / figures["seconds"]
    assert figures["transfers_per_s"] == pytest.approx(rate, rel=0.01)
    assert figures["envelopes_per_s"] == figures["transfers_per_s"]
    assert min(figures["machine"].values()) > 0
    assert list(Path().iterdir()) == []  # the cluster is gone


def test_offered_rate_and_phase_latencies_are_reported_on_request(run: Run) -> None:
    ran = run(
        "--nodes",
        "1",
        "--profile",
        "unary",
        "--seconds",
        "1",
        "--rate",
        "50",
        "--phases",
        "--json",
    )
    assert ran.exit_code == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert set(figures) == {*FIELDS, "open_loop", "phases"}
    assert figures["open_loop"] == {"offered_per_s": 50, "reached": True, "late": 0, "unsent": 0}
    assert figures["acknowledged"] == 50
    assert figures["phases"]["node1"]["apply"]["count"] > 0


def test_separate_clients_pay_over_each_transport(tmp_path: Path) -> None:
    screen = Screen(Console(quiet=True))
    with Session.open(tmp_path, nodes=1, profile=Profile.CLIENTS, screen=screen) as session:
        messages = session.signers.prepare(Profile.CLIENTS, session.population, 20 * CLIENT_COUNT)
        signers = [Envelope.parse(each).header.signer for each in messages]
        assert len(set(signers)) == CLIENT_COUNT
        assert signers == 20 * signers[:CLIENT_COUNT]
        for profile in CLIENT_PROFILES:
            session.profile = profile
            outcome = session.step(0.5).outcome
            assert outcome.ok_records >= CLIENT_COUNT
            assert outcome.refused == 0
        session.stop()
        assert session.count_lost() == 0


@pytest.mark.parametrize("profile", ["balances", "history", "watches"])
def test_the_profiles_of_reads_get_complete_responses(run: Run, profile: str) -> None:
    ran = run("--nodes", "1", "--profile", profile, "--seconds", "0.5", "--json")
    assert ran.exit_code == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert figures["transfers_per_s"] > 0
    assert figures["refused"] == figures["lost"] == 0


def test_payments_at_a_fixed_rate_wait_for_the_round_trip(run: Run) -> None:
    ran = run("--profile", "callers", "--seconds", "1", "--rate", "20", "--rtt-ms", "60", "--json")
    assert ran.exit_code == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert figures["latency_ms"]["p50"] >= figures["rtt_ms"] == 60
    assert figures["acknowledged"] == 20


def test_each_node_verifies_each_voucher(run: Run) -> None:
    ran = run("--nodes", "3", "--profile", "vouchers", "--seconds", "0.5", "--json")
    assert ran.exit_code == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert set(figures) == {*FIELDS, *METERED_FIELDS, "vouchers_per_s", "vouchers_verified"}
    assert figures["refused"] == figures["lost"] == 0
    sent, nodes = figures["acknowledged"] * MAX_RECORDS, ("node1", "node2", "node3")
    assert sent > 0
    assert figures["vouchers_verified"] == dict.fromkeys(nodes, sent)
    assert figures["transfers_per_s"] == pytest.approx(sent / figures["seconds"], rel=0.01)
    until_all_s = figures["seconds"] + figures["caught_up_s"]
    assert figures["vouchers_per_s"] == pytest.approx(sent / until_all_s, rel=0.01)
    _check_tokens(figures["tokens_per_day"], figures["vouchers_per_s"])


def test_holds_profile_counts_two_records_per_hold(run: Run) -> None:
    ran = run("--nodes", "1", "--profile", "holds", "--seconds", "0.5", "--json")
    assert ran.exit_code == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert set(figures) == {*FIELDS, *METERED_FIELDS}
    assert figures["acknowledged"] > 0
    assert figures["refused"] == figures["lost"] == 0
    records = figures["acknowledged"] * 4_094
    until_all_s = figures["seconds"] + figures["caught_up_s"]
    _check_tokens(figures["tokens_per_day"], records / 2 / until_all_s)


def test_usage_profile_counts_three_records_per_charge(run: Run) -> None:
    """Slow, because a card needs a minute's notice."""
    ran = run("--nodes", "1", "--profile", "usage", "--seconds", "0.5", "--json")
    assert ran.exit_code == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert set(figures) == {*FIELDS, *METERED_FIELDS}
    assert figures["acknowledged"] > 0
    assert figures["refused"] == figures["lost"] == 0
    until_all_s = figures["seconds"] + figures["caught_up_s"]
    requests = figures["acknowledged"] * (MAX_RECORDS // 3)
    _check_tokens(figures["tokens_per_day"], requests / until_all_s)


def test_metered_profile_counts_whole_calls(run: Run) -> None:
    """Slow, because a card needs a minute's notice."""
    ran = run("--nodes", "1", "--profile", "metered", "--seconds", "1", "--json")
    assert ran.exit_code == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert set(figures) == {*FIELDS, *METERED_FIELDS}
    assert figures["refused"] == figures["lost"] == 0
    assert 1 < figures["envelopes_per_s"] / figures["transfers_per_s"] < 1.5


def test_unbatched_profile_sends_two_envelopes_for_each_call(run: Run) -> None:
    """Slow, because a card needs a minute's notice."""
    ran = run("--nodes", "1", "--profile", "unbatched", "--seconds", "1", "--json")
    assert ran.exit_code == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert set(figures) == {*FIELDS, *METERED_FIELDS, "leader_thread_us_per_call"}
    assert figures["refused"] == figures["lost"] == 0
    assert figures["envelopes_per_s"] == pytest.approx(2 * figures["transfers_per_s"], rel=0.01)
    assert 0 < figures["leader_thread_us_per_call"] < figures["leader_cpu_us_per_transfer"]


def test_events_profile_compares_the_two_kinds_of_batch(run: Run) -> None:
    """Slow, because a card needs a minute's notice."""
    ran = run("--nodes", "1", "--profile", "events", "--seconds", "1", "--json")
    assert ran.exit_code == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert figures["refused"] == figures["lost"] == 0 < figures["transfers_per_s"]
    methods = "meter_many", "transfer_many"
    assert set(figures["rows_per_client_cpu_s"]) == {*methods, *(f"{x}_repeats" for x in methods)}


def _check_tokens(tokens: dict[str, float], requests_per_s: float) -> None:
    packed = files("tallystick_demo.data").joinpath("azure-llm-2023-conv.csv.gz").read_bytes()
    rows = [line.split(",") for line in gzip.decompress(packed).decode().splitlines()][1:]
    mean = sum(int(context) + int(generated) for _, context, generated in rows) / len(rows)
    assert tokens["requests_per_s"] == pytest.approx(requests_per_s, rel=0.01)
    assert tokens["tokens_per_request"] == pytest.approx(mean, abs=0.1)
    per_day = tokens["requests_per_s"] * mean * 24 * 3_600
    assert tokens["tokens_per_day"] == pytest.approx(per_day, rel=0.001)
    assert tokens["ratio"] == pytest.approx(per_day / 140e12, abs=0.0001)


def test_a_table_ends_with_a_summary(run: Run) -> None:
    ran = run("--nodes", "1", "--profile", "packed", "--seconds", "0.5")
    assert ran.exit_code == 0, ran.stderr
    assert "transfers/s" in ran.stdout.splitlines()[-1]
    assert "lost 0" in ran.stdout.splitlines()[-1]


def test_rate_option_is_rejected_for_unsupported_profiles(run: Run) -> None:
    ran = run("--profile", "lone", "--rate", "10")
    assert ran.exit_code == 1
    assert "--rate; use one of: bulk, packed, unary, callers, vouchers, holds, usage" in ran.stderr


@pytest.mark.parametrize(("peer", "profile"), [("etcd", "callers"), ("postgres", "bulk")])
def test_baseline_alternates_with_the_ledger_or_prints_install_advice(
    run: Run,
    peer: str,
    profile: str,
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
) -> None:
    # Other users cannot access pytest's directories, and PostgreSQL does not run as root.
    reachable = Path(mkdtemp(prefix="tallystick-"))
    request.addfinalizer(lambda: rmtree(reachable))
    reachable.chmod(0o711)
    monkeypatch.chdir(reachable)
    ran = run(
        "--beside",
        peer,
        "--profile",
        profile,
        "--nodes",
        "3",
        "--best-of",
        "1",
        "--seconds",
        "1",
        "--json",
        "--dir",
        "runs",
    )
    missing = ""
    try:
        PEERS[BaselineName(peer)](reachable)
    except PeerMissingError as error:
        missing = str(error)
    if missing:
        assert ran.exit_code == 1
        assert missing in ran.stderr
        return
    assert ran.exit_code == 0, ran.stderr
    (only,) = json.loads(ran.stdout)["comparisons"]
    (pair,) = only["pairs"]
    assert only["profile"] == pair["ledger"]["profile"] == profile
    assert min(pair["peer"].values()) > 0
    ratio = pair["ledger"]["transfers_per_s"] / pair["peer"]["transfers_per_s"]
    assert only["ratio"]["transfers_per_s"] == pytest.approx(ratio, abs=0.001)
    assert list(Path("runs").iterdir()) == []


def test_help_names_all_profiles(run: Run) -> None:
    ran = run("--help")
    assert ran.exit_code == 0
    for profile in Profile:
        assert f"\n   {profile} " in ran.stdout


def test_interrupted_benchmark_cleans_up(tmp_path: Path) -> None:
    """Signals the benchmark and its workers as they sign, as a terminal or `timeout` would."""
    command = str(Path(sys.executable).with_name("tallystick"))
    with subprocess.Popen(
        [command, "bench", "--profile", "unary", "--nodes", "1", "--seconds", "20"],
        cwd=tmp_path,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as bench:
        assert bench.stderr is not None
        assert any("measuring the machine" in line for line in bench.stderr)
        (pid_file,) = tmp_path.glob(f"*/**/{PID_FILE}")
        node = psutil.Process(json.loads(pid_file.read_text())["pid"])
        os.killpg(bench.pid, signal.SIGTERM)
        try:
            bench.communicate(timeout=60)
        finally:
            bench.kill()  # a hang fails only this test
        assert bench.returncode != 0
    assert not node.is_running()
    assert list(tmp_path.iterdir()) == []
