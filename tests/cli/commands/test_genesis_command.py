"""`tallystick genesis new` and `cluster up` never ignore an option silently."""

import time
from pathlib import Path

import pytest
from tests.cli.commands.command_line import Run, run
from tests.differential.book import Book
from tests.differential.builders import raw
from tests.differential.engines import KernelEngine

from tallystick_admin.genesis_parameters import DAY_NS, GenesisParameters
from tallystick_cluster.layout import create_cluster
from tallystick_ledger.codes import Code
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.signing.keys import SigningKey

pytestmark = pytest.mark.thorough

__all__ = ["run"]

SECOND = SigningKey(b"\x02" * 32).public_key.hex()
TEMPLATE = ("genesis", "new", "market", "--template", "marketplace")


def test_genesis_template_honors_all_options(run: Run) -> None:
    wanted = ("--quorum", "2", "--operator", SECOND, "--max-lifetime-s", "300")
    wanted += ("--reference-days", "400", "--hold-retention-s", "600")
    made = run(*TEMPLATE, *wanted, "--origin", "example.org/x", "--json").json
    assert (made["operator_quorum"], len(made["operators"])) == (2, 2)
    assert SECOND in made["operators"]
    assert made["max_lifetime_ns"] == 300 * 10**9
    assert (made["rules_version"], made["origin"]) == (5, "example.org/x")
    assert run("genesis", "show", "market/genesis.bin", "--json").json == made
    assert made["reference_window_ns"] == 400 * DAY_NS
    assert made["hold_retention_ns"] == 600 * 10**9
    assert made["caps"]["references"] == 400_000_000
    assert "version 5 at genesis" in run("genesis", "show", "market/genesis.bin").out


@pytest.mark.parametrize(
    "wrong",
    [
        ("--quorum", "2"),
        ("--max-lifetime-s", "0"),
        ("--origin", "A"),
        ("--reference-days", "0"),
        ("--hold-retention-s", "599"),
    ],
)
def test_invalid_genesis_options_create_no_files(
    run: Run, tmp_path: Path, wrong: tuple[str, str]
) -> None:
    refused = run(*TEMPLATE, *wrong)
    assert refused.exit_code == 2, refused.err
    assert not list(tmp_path.iterdir())


def test_cluster_up_rejects_changed_genesis_options(run: Run, tmp_path: Path) -> None:
    create_cluster(tmp_path / "one", node_count=1, now_ns=time.time_ns())
    for option, there, other in (
        ("--nodes", 1, 3),
        ("--reference-days", 100, 1),
        ("--hold-retention-s", 3600, 600),
    ):
        refused = run("cluster", "up", "--dir", "one", option, str(other))
        assert refused.exit_code == 2
        assert f"was created with {option} {there}, which cannot be changed" in refused.err


def test_default_idempotency_window_is_100_days(run: Run, tmp_path: Path) -> None:
    """Holds with the defaults, even for a service that uses 12 references per second."""
    layout = create_cluster(tmp_path / "new", node_count=1, now_ns=time.time_ns())
    genesis = Genesis.decode(layout.genesis)
    assert genesis.reference_window_ns == 100 * DAY_NS
    assert genesis.caps.references == 100_000_000
    assert "kept for 100 days" in run("genesis", "show", "new/genesis.bin").out
    book = Book(KernelEngine, genesis)
    pay = raw.transfer(book.alice.account, book.bob.account, 5, 4711, flags=raw.UNIQUE)
    paid_ns = book.now_ns
    for days, code in ((0, Code.OK), (3, Code.REFERENCE_USED), (99, Code.REFERENCE_USED)):
        assert book.codes(book.alice.key, pay, at_ns=paid_ns + days * DAY_NS) == [code]
    assert book.codes(book.alice.key, pay, at_ns=paid_ns + 101 * DAY_NS) == [Code.OK]


def test_genesis_defaults_to_the_newest_rules(tmp_path: Path) -> None:
    layout = create_cluster(tmp_path, node_count=1, now_ns=time.time_ns(), origin="example.org/y")
    genesis = Genesis.decode(layout.genesis)
    assert (genesis.rules_version, genesis.origin) == (5, "example.org/y")
    assert (GenesisParameters().operator_quorum, genesis.operator_quorum) == (1, 1)


def test_several_operators_need_a_stated_quorum(run):
    keys = [f"--operator={SigningKey(bytes([n]) * 32).public_key.hex()}" for n in (1, 2)]
    for words in (["genesis.bin", *keys], ["local", "--template", "marketplace", keys[0]]):
        refused = run("genesis", "new", *words)
        assert (refused.exit_code, "--quorum" in refused.err) == (2, True)
