"""Two arguments that name the party who pays must agree."""

from functools import partial
from pathlib import Path

import pytest
from tests.apps.gateway.customers.conftest import seller
from tests.cli.commands.command_line import cluster, market, run

from tallystick import InvalidArgument
from tallystick_gateway import ApiKeys, Restrictions

__all__ = ["cluster", "market", "run", "seller"]


@pytest.fixture
def do(run, market):  # noqa: ARG001 - a fixture
    def succeed(*lines):
        for line in lines:
            ran = run(*line.split(), "--json")
            assert ran.exit_code == 0, ran.err
        return ran.json

    succeed(
        "principal new carol",
        "account open carol --unit USD",
        "gateway init --upstream http://127.0.0.1:1/v1 --model m --price input=1,output=4 -k bob",
    )
    return succeed


def names():
    return [each.name for each in ApiKeys("gateway").all()]


def test_a_key_cannot_pay_under_another_customers_mandate(do, run):
    mandate = do("mandate give carol.usd bob 50 USD")["mandate"]
    new_key = partial(run, "gateway", "new-key", "a", "--mandate", mandate, "-k", "bob")
    refused = new_key("--customer", "alice")
    assert (refused.exit_code, "not given by this customer" in refused.err) == (2, True)
    assert names() == []
    said = new_key("--customer", "carol").out
    assert (said.startswith("paid from  carol.usd\n"), "warning" in said) == (True, False)


@pytest.mark.parametrize("name", ["purse", "alice.research"])
def test_an_account_without_its_owners_name_is_compared_with_known_customers(do, run, name):
    do(f"account open carol --unit USD --name {name}")
    mandate = do(f"mandate give {name} bob 50 USD")["mandate"]
    new_key = f"gateway new-key --mandate {mandate} -k bob --customer"
    assert "do not show who gave the mandate" in do(f"{new_key} carol first")["warning"]
    assert run(*f"{new_key} alice wrong".split()).exit_code == 2
    do(f"{new_key} carol second")
    assert names() == ["first", "second"]


def test_an_accounts_name_outranks_an_earlier_key_that_was_a_mistake(do, run):
    do("principal new dave", "account open dave --unit USD --name purse")
    mandate = do("mandate give purse bob 50 USD")["mandate"]
    new_key = f"gateway new-key --mandate {mandate} -k bob --customer"
    do(f"{new_key} alice mistake")
    (book,) = Path().rglob("tallystick-book.json")
    book.write_text(book.read_text().replace('"purse"', '"dave.usd"'))
    assert "not given by this customer" in run(*f"{new_key} alice again".split()).err
    assert names() == ["mistake"]


@pytest.mark.extended
def test_a_balance_that_the_gateway_cannot_read_is_hidden(do, run):
    mandate = do("mandate give carol.usd bob 50 USD")["mandate"]
    do(f"gateway new-key carol --mandate {mandate} --customer carol -k bob")
    assert "\thidden\thidden\t" in run("gateway", "customers").out
    assert "available  hidden" in run("gateway", "customer", "show", "carol").out


async def test_the_admin_apis_service_compares_them_too(seller):
    service, market = seller.service, seller.place.market
    payee = service.client.principal
    given = await market.client.mandates.give(market.payer_account, payee, 9, expires_in_s=900)
    team, _ = await seller.team(money=0)
    await service.add_mandated("a", {given.id}, market.payer.principal, Restrictions())
    with pytest.raises(InvalidArgument, match="not given by this customer"):
        await service.add_mandated("b", {given.id}, bytes.fromhex(team.principal), Restrictions())


def test_a_spend_keys_file_must_name_the_account_that_would_pay(do, run):
    do("gateway invite dave -k operator")
    authorize = "gateway authorize dave.invitation.json --daily 5USD"
    first = do(authorize)
    do("gateway add-customer dave --spend-key dave.spend.json")
    other = do("account open dave --unit USD --name other")["account"]
    do(f"{authorize} --account {other} --member eve --out eve.json")
    for line in ("new-key eve --customer dave", "attach dave"):
        refused = run("gateway", *line.split(), "--spend-key", "eve.json")
        assert (refused.exit_code, f"authorizes the account {other}" in refused.err) == (2, True)
        assert f"authorize --account {first['account']}`" in refused.err
    do(f"{authorize} --account {first['account']} --member eve --out eve.json")
    do("gateway new-key eve --customer dave --spend-key eve.json")
    assert names() == ["dave", "eve"]


@pytest.mark.extended
def test_auto_takes_the_customers_only_active_mandate(do, run):
    new_key = "gateway new-key a --customer carol --mandate auto -k bob"
    do("account open alice --unit USD", "mandate give alice.usd bob 50 USD")
    do("mandate give till bob 50 USD", "mandate give carol.usd alice 50 USD")
    assert "no active mandate from carol" in run(*new_key.split()).err
    old, new = (do("mandate give carol.usd bob 50 USD")["mandate"] for _ in range(2))
    refused = run(*new_key.split())
    assert (refused.exit_code, old in refused.err, new in refused.err) == (2, True, True)
    assert "cannot be combined" in run(*new_key.split(), "--mandate", old).err
    assert names() == []
    do(f"mandate end {old}", new_key)
    assert ApiKeys("gateway").payer_of("a").mandate.hex() == new
    newest = do(f"mandate end {new}", "mandate give carol.usd bob 7 USD")["mandate"]
    do("gateway attach a --mandate auto")
    assert ApiKeys("gateway").payer_of("a").mandate.hex() == newest
