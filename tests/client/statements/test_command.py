"""`tallystick statement` and `export` against a node: the examples of docs/guides/statements.md."""

import io
import json
import os
import re
import shlex
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import chdir, redirect_stdout, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import duckdb
import pytest

from tallystick_cli import main
from tallystick_cluster.layout import ClusterLayout, create_cluster
from tallystick_cluster.manage import start_node, stop_nodes, wait_ready

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

PAGE = "docs/guides/statements.md"
OUTPUT = re.compile(r"```console\n(.*?)```", re.DOTALL)


def run(layout: ClusterLayout, line: str, exit_code: int = 0) -> str:
    """Returns a command's output as a program sees it. Runs in-process to save startup time."""
    said = io.StringIO()
    with (
        chdir(layout.directory),
        redirect_stdout(said),
        patch.object(sys, "argv", ["tallystick", *shlex.split(line)]),
        pytest.raises(SystemExit) as ended,
    ):
        main()
    assert (ended.value.code or 0) == exit_code, f"{line}: {said.getvalue()}"
    return said.getvalue()


def on_terminal(layout: ClusterLayout, line: str) -> str:
    """Returns a command's output on an 80-column terminal."""
    reader, terminal = os.openpty()
    environment = os.environ | {"COLUMNS": "80", "TERM": "dumb"}
    command = [str(Path(sys.executable).with_name("tallystick")), *shlex.split(line)]
    with subprocess.Popen(
        command, cwd=layout.directory, env=environment, stdout=terminal, stderr=subprocess.DEVNULL
    ) as process:
        os.close(terminal)
        shown = b""
        with suppress(OSError):  # a terminal raises this when the writer has closed it
            while data := os.read(reader, 65_536):
                shown += data
    os.close(reader)
    assert process.returncode == 0, line
    return shown.decode()


@pytest.fixture(scope="module")
def layout(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterLayout]:
    """A node, and a ledger on which Alice issued, paid Bob, and was billed by him."""
    directory = tmp_path_factory.mktemp("statements") / "cluster"
    made = create_cluster(directory, node_count=1, now_ns=time.time_ns())
    try:
        start_node(made, made.nodes[0].raft_id)
        wait_ready(made, 60)
        for line in (
            "principal new alice",
            "principal new bob",
            "unit new USD --exponent 9 --issuer alice",
            "account open --unit USD --name till -k alice",
            "account open --unit USD --name shop -k bob",
            "issue till 100 USD -k alice",
            "transfer till shop 12.50 USD -k alice --reference 7",
        ):
            run(made, line)
        reserved = json.loads(run(made, "reserve till shop 5 USD -k alice --json"))
        run(made, f"capture {reserved['hold']} 1.234567891 USD --final -k bob")
        yield made
    finally:
        stop_nodes(made)


def statement(layout: ClusterLayout, line: str) -> Any:
    return json.loads(run(layout, f"statement {line} --json"))


def test_payer_and_payee_statements_balance(layout: ClusterLayout) -> None:
    said = statement(layout, "--principal alice -k alice")
    assert said["is_right"]
    (till,) = said["statements"]
    assert till["by_authority"]["payee-claimed"]["debits_posted"] == "1234567891"
    assert till["by_authority"]["payer-signed"]["debits_posted"] == "12500000000"
    assert till["by_end_state"]["captured"]["count"] == 1
    assert till["closing"]["debits_pending"] == "0"
    shop = statement(layout, "--account shop -k bob")["statements"][0]
    assert shop["by_cause"]["CAPTURE"]["credits_posted"] == "1234567891"
    assert shop["closing"]["credits_posted"] == "13734567891"
    assert statement(layout, "--account shop -k bob --rebuild")["statements"][0] == shop


def test_only_statements_of_past_periods_are_final(layout: ClusterLayout) -> None:
    (past,) = statement(layout, "-a till -k alice --to 2026-01-01")["statements"]
    assert (past["is_final"], past["movements"]["count"]) == (True, 0)
    (now,) = statement(layout, "-a till -k alice --from 2026-01-01")["statements"]
    assert (now["is_final"], now["movements"]["count"]) == (False, 5)


def test_guide_examples_run(layout: ClusterLayout, repository_root: Path) -> None:
    text = (repository_root / PAGE).read_text(encoding="utf-8")
    # tests/cluster/test_guides.py runs these sections.
    text = re.sub(r"(?ms)^## (Customer support|Month-end close)$.*?(?=^## )", "", text)
    seen = 0
    for block in OUTPUT.findall(text):
        command, _, wanted = block.partition("\n")
        assert command.startswith("$ tallystick "), command
        found = on_terminal(layout, command.removeprefix("$ tallystick "))
        assert _plain(found) == _plain(wanted), command
        seen += 1
    assert seen >= 3
    rows = duckdb.execute(
        f"SELECT sum(posted_steps) FROM read_parquet('{layout.directory}/lake/*/*/*.parquet', "
        "hive_partitioning=true) WHERE unit = 'USD'"
    ).fetchall()
    assert int(rows[0][0]) == 100_000_000_000 - 12_500_000_000 - 1_234_567_891


def _plain(text: str) -> list[str]:
    lines = [re.sub(r"\s+", " ", line).strip() for line in text.strip().splitlines()]
    # Counterparties are sorted by id, and ids differ on every run, as do times.
    return sorted(
        re.sub(r"\b([0-9a-f]{32}){1,2}\b|\d{4}-\d\d-\d\d \d\d:\d\d", "X", line) for line in lines
    )


def test_unbalanced_statement_exits_1(layout: ClusterLayout) -> None:
    run(layout, "statement -a till -k alice")
    path = layout.directory / "tallystick-statements.sqlite"
    with sqlite3.connect(path) as db:
        db.execute("DELETE FROM posting WHERE cause = 'TRANSFER'")
    assert not json.loads(run(layout, "statement -a till -k alice --json", 1).split("\n")[0])[
        "is_right"
    ]
    run(layout, "statement -a till -k alice --rebuild")
    with sqlite3.connect(path) as db:
        db.execute("UPDATE account SET columns = ?", (bytes(64),))
    run(layout, "export -a till -k alice --format csv --out wrong", 1)
    assert not (layout.directory / "wrong").exists()
    run(layout, "statement -a till -k alice --rebuild")


def test_statement_requires_read_access(layout: ClusterLayout) -> None:
    run(layout, "statement -a till -k bob", 2)  # although the projection has it
    run(layout, "statement -a till -k bob --rebuild", 2)
    run(layout, "statement -k bob", 2)


def test_automatic_channel_close_appears_in_the_statement(layout: ClusterLayout) -> None:
    """The channel closes just before an unrelated principal's record."""
    line = "channel open till shop 3 USD -k alice --seconds 1 --json"
    channel = json.loads(run(layout, line))["channel"]
    run(layout, f"channel close {channel} -k alice")
    for number in range(40):
        run(layout, f"principal new stranger{number}")
        (till,) = statement(layout, "-a till -k alice")["statements"]
        if "closed" in till["by_end_state"]:
            break
    assert till["by_end_state"]["closed"]["debits_pending"] == "-3000000000"
    assert till["by_authority"]["rule"]["count"] == 1
