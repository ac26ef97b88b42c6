"""The example "One hold for many calls" of docs/operations/capacity.md runs on a real node."""

import runpy
import textwrap

import pytest
from tests.distance.ledgers import run
from tests.earlier_clock import past
from tests.manual import FENCE, section

from tallystick import AsyncClient, Kind
from tallystick.keys.keyfile import read_key_file
from tallystick.prices import parse_usage

__all__ = ["past"]  # a fixture
pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


@pytest.fixture
def home(tmp_path, monkeypatch, past):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "prices.csv").write_text("model,input,output\nchat,1,4\n")
    run("cluster", "up", "--nodes", "1")
    try:
        for line in (
            "principal new alice shop",
            "unit new USD --issuer alice",
            "account open alice shop --unit USD",
            "issue alice.usd 1 USD -k alice",
            "card publish --from prices.csv --provider shop -k shop",
        ):
            run(*line.split())
        past.close()
        yield tmp_path / "tallystick-cluster"
    finally:
        run("cluster", "down")


async def requests():
    for _ in range(100):
        yield "input=10,output=5"


async def serve(request):
    return parse_usage(request)


async def test_one_hold_and_one_capture_pay_for_a_hundred_calls(home):
    example = dict(FENCE.findall(section("operations/capacity.md", "One hold for many calls")))[
        "python"
    ]
    program = home / "example.py"
    program.write_text("async def main():\n" + textwrap.indent(example, "    "))
    alice, shop = (read_key_file(home / f"keys/{x}.key").signer() for x in ("alice", "shop"))
    async with AsyncClient.from_profile(home, key="alice") as client:
        names = {
            "client": client,
            "wallet": "alice.usd",
            "revenue": "shop.usd",
            "maximum": client.read_amount("1 USD"),
            "terms": (await client.cards.current(shop, "chat")).terms("chat"),
            "payer": alice,
            "provider": shop,
            "session": requests(),
            "serve": serve,
        }
        await runpy.run_path(str(program), names)["main"]()
        earned = await client.accounts.balance("shop.usd", signer=shop)
        assert earned == client.read_amount("0.003 USD")
        assert await client.accounts.balance("alice.usd") == client.read_amount("0.997 USD")
        kinds = [x.record.KIND async for x in client.history("alice.usd", oldest_first=True)]
    assert kinds[2:] == [Kind.RESERVE, Kind.CAPTURE]
