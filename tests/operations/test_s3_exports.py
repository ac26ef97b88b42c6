"""Finished days in a real S3 server, queried by ClickHouse's engine."""

import os
import socket
import subprocess
from pathlib import Path

import pytest
from tests.cli.admin.backup_commands import run
from tests.client.statements.days import Seller, nodes
from tests.operations.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, client, server

__all__ = ["nodes", "run", "server"]  # fixtures

pytestmark = [
    pytest.mark.operations,
    pytest.mark.cluster,
    pytest.mark.usefixtures("server"),
    pytest.mark.extended,
]

_QUERY = "import chdb, sys; print(chdb.query(sys.argv[1], 'CSV'), end='')"


def clickhouse(root: Path, *queries: str) -> list[int]:
    """Returns the one number of each query. The guide's bucket is replaced by the test's."""
    place = f"{os.environ['AWS_ENDPOINT_URL']}/{BUCKET}/lake"
    query = "SELECT " + ", ".join(f"({each.strip()})" for each in queries)
    query = query.replace("https://s3.example.com/reports/lake", place)
    query = query.replace(".parquet'", f".parquet', '{ACCESS_KEY}', '{SECRET_KEY}'")
    command = [root / ".build/chdb/bin/python", "-c", _QUERY, query]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 0, done.stderr
    return [int(each.strip('"')) for each in done.stdout.strip().split(",")]


def test_clickhouse_sums_equal_the_bills(nodes, run, tmp_path, repository_root, monkeypatch):
    monkeypatch.setenv("AWS_REGION", "us-east-1")
    guide = (repository_root / "docs/guides/statements.md").read_text(encoding="utf-8")
    sales = guide[guide.index("SELECT counterparty, sum(") :].partition(";")[0]
    queries = (
        f"SELECT sum(total) FROM ({sales})",
        "SELECT sum(quantity) FROM s3('https://s3.example.com/reports/lake/_usage/*/*/*.parquet')",
    )
    seller, url = Seller(nodes, run, tmp_path), f"s3://{BUCKET}/lake"
    large = 2 * 10**16 + 1  # its price in minor units has more than 64 bits
    seller.sell(large)
    seller.command("transfer alice.usd bob.usd 7 USD -k alice")  # not a charge
    seller.pass_days(1)
    seller.command(f"refund {seller.sell(3_000_001)} 0.5 USD -k bob")
    seller.back_up()
    seller.sell(50)
    seller.pass_days(1)
    seller.sell(600)
    seller.pass_days(1)
    days = [seller.day(each) for each in range(3)]
    assert seller.export(url)["days"] == days
    before = seller.billed()
    assert before > 2**64
    assert clickhouse(repository_root, *queries) == [before, large + 3_000_651 + 4 * 7]

    s3 = client()
    listed = s3.list_objects_v2(Bucket=BUCKET, Prefix=f"lake/unit=USD/date={days[0]}/")
    s3.delete_object(Bucket=BUCKET, Key=listed["Contents"][0]["Key"])
    assert seller.export(f"{url}/")["days"] == days[:1]
    assert seller.export(url)["days"] == []

    seller.restore()
    seller.pass_days(1)
    assert seller.export(url)["days"] == days[1:]
    assert clickhouse(repository_root, *queries) == [seller.billed(), large + 3_000_001 + 2 * 7]
    assert seller.billed() < before

    words = (
        "export",
        "--format",
        "parquet",
        "--finished-days",
        "-a",
        "bob.usd",
        "-k",
        "bob",
        "--out",
    )
    assert "by days in UTC" in run(*words, url, "--zone", "Asia/Tokyo").err
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong-secret")
    refused = run(*words, url)
    assert refused.exit_code != 0
    assert "Check AWS_ACCESS_KEY_ID" in refused.err
    assert "wrong-secret" not in refused.err
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{closed.getsockname()[1]}")
        assert "Check AWS_ENDPOINT_URL" in run(*words, url).err
