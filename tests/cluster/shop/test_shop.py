"""`tallystick shop` does what its guide says: it opens, sells, is restored and grows."""

import json
import re
import time
from contextlib import closing
from dataclasses import replace

import pytest
from tests.apps.console.actions import sell
from tests.apps.console.browsing import Visitor, tile
from tests.apps.console.conftest import eventually
from tests.apps.gateway.fake_vendor import running_vendor
from tests.apps.gateway.monitoring.cures import cured, words_of
from tests.cluster.shop_guide import Guide, Host, invoke, model  # noqa: F401

from tallystick import ConfigurationError
from tallystick_cluster.layout import ClusterLayout, create_cluster, free_addresses
from tallystick_cluster.manage import process_of, start_all, stop_nodes
from tallystick_cluster.shop import setup
from tallystick_cluster.shop.directory import Shop
from tallystick_cluster.shop.run import StartOptions, _Monitor, running_ledger
from tallystick_gateway import Route
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.settings import Console

pytestmark = [pytest.mark.cluster, pytest.mark.extended]


@pytest.fixture
def vendor():
    with running_vendor() as server:
        yield server


def manage_in_console(guide, host, link, vendor):
    """Doubles the prices, and takes a vendor and a provider, while the keys are offline."""
    seller, cost = Visitor(guide.origin, link), guide.cost(host)
    assert tile(seller.page("/codes"), "In the float") == "9,990.00 USD"
    form = {"model": guide.model, "before": "input=0.15,output=0.60", "input": "0.3"}
    wrong = seller.post("/own-prices", **form, output="1,200")
    assert (wrong.status_code, "output: expected" in wrong.text) == (400, True)
    assert 'value="1,200"' in wrong.text
    assert seller.post("/own-prices", **form, output="1.2", cache_read="0.1").status_code == 303
    assert seller.post("/own-prices", **form, output="9").status_code == 409
    eventually(lambda: guide.cost(host) == 2 * cost)
    seller.post("/servers", address=vendor.url, api_key=vendor.key)
    assert sell(seller, vendor, "resold").status_code == 303
    guide.take_provider(host, seller, Host(host.home / "lab"))
    assert seller.post("/providers/invite", name="lab").status_code == 400


@pytest.mark.timeout(600)
@pytest.mark.unforked
def test_the_guide_opens_restores_and_grows_a_shop(tmp_path, model, vendor):  # noqa: F811
    first, second = Host(tmp_path / "first"), Host(tmp_path / "second")
    guide = Guide(tmp_path, model.url, str(tmp_path / "backup"))
    with guide.open(first) as (said, link):
        assert "which everybody on the ledger can read" in said
        assert "already running" in invoke(first.home, "shop")[1]
        logged = json.loads(first.succeed("gateway audit-log --json"))["entries"]
        assert logged[-1]["actor"].startswith("command:")
        for command in ("status", "bill", "account list", "cluster status"):
            first.succeed(command)
        manage_in_console(guide, first, link, vendor)
        guide.lose_under_load(first, second)

    with guide.restore(second) as (said, link):
        assert "input 0.3, output 1.2, cache_read 0.1" in said
        assert guide.cost(second, "resold")
        assert "lab" in second.succeed("gateway providers")
        with cured(second.shop / "gateway", ProblemKind.SHOP_RESTORED) as problem:
            for text in (problem.cause(), second.succeed("console lost-calls")):
                assert re.search(r"payments up to 2\d{3}-.*Later calls are unknown", text)
            Visitor(guide.origin, link).post("/overview/dismiss", problem=problem.id)
        guide.check_that_the_original_does_not_sell(first)
        for _ in range(2):
            second.succeed("cluster add")
        layout = ClusterLayout.open(second.shop)
        second.lose_first_of_three_nodes()
        eventually(lambda: guide.cost(second))
    assert not any(process_of(layout, each) for each in (1, 2, 3))

    shop = Shop(second.shop)
    with running_ledger(shop, StartOptions()), closing(_Monitor(shop)) as monitor:
        second.succeed("top-up credit ann '1 USD' --id without-node-1")
        for _ in range(2):
            monitor.check()
        with cured(shop.gateway, ProblemKind.NODE_DOWN) as problem:
            assert "3 nodes vote again" in invoke(second.shop, *words_of(problem))[1]
            monitor.check()


def test_keys_of_a_node_on_another_disk_are_saved_in_the_shop(tmp_path):
    home = tmp_path / "shop"
    create_cluster(home, node_count=1, now_ns=time.time_ns())
    (home / "node-1").symlink_to((home / "node-1").rename(tmp_path / "data"))
    setup.back_up_node_keys(Shop(home))
    assert (home / "keep/node-1/node.toml").is_file()
    assert not (tmp_path / "keep").exists()


def test_a_folder_with_only_the_saved_keys_is_left_alone(tmp_path):
    (tmp_path / "authority").mkdir()
    _, said = invoke(tmp_path, "shop", "--dir", ".")
    assert re.search("was lost.*Keep the directory.*--restore", said, re.DOTALL)
    assert [each.name for each in tmp_path.iterdir()] == ["authority"]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ((), "Missing the URL"),
        (("closed",), "does not respond"),
        (("UNPRICED", "--price", "input=1,output=a"), "Invalid price"),
        (("UNPRICED",), "Missing the price"),
        (("URL", "--listen", "0.0.0.0:8080"), "needs a backup"),
        (("URL", "--time-zone", "Mars"), "time_zone"),
        (("URL", "--unit", "U S"), "unit|symbol"),
        (("URL", "--model", "m" * 300), "model|name"),
        (("URL", "--host", "a b"), "Invalid host"),
        (("URL", "--backup", "shop/backup"), "lost together"),
        (("URL", "--backup", "ftp://a"), "Invalid backup location"),
        (("URL", "--new-backup"), "no backup that"),
        (("--restore", "backup"), "needs shop/keys/operator.key"),
    ],
)
def test_bad_options_create_nothing(tmp_path, model, words, message):  # noqa: F811
    urls = {"URL": model.url, "UNPRICED": model.url, "closed": f"http://{free_addresses(1)[0]}/v1"}
    price = ("--price", "input=1,output=1") if "URL" in words else ()
    code, said = invoke(tmp_path, "shop", *(urls.get(each, each) for each in words), *price)
    assert (code > 0, bool(re.search(message, said))) == (True, True), said
    assert not [*tmp_path.iterdir()]


def test_an_interrupted_set_up_continues_and_funds_the_float_once(tmp_path, monkeypatch, request):
    route = Route(
        upstream="http://127.0.0.1:1/v1", max_output=9, prices={"input": "1", "output": "1"}
    )
    place, plan = Shop(tmp_path), setup.ShopPlan("EUR", {"m": route}, "127.0.0.1:0", Console(), 7)
    setup.create_ledger(place)
    request.addfinalizer(lambda: stop_nodes(place.layout))
    start_all(place.layout, 120)
    with place.client() as client:
        for step in ("open_gateway", "write_text", "open_float", "note_account"):
            with monkeypatch.context() as patch:
                real = getattr(setup, step)
                patch.setattr(setup, step, lambda *x, real=real, **y: (real(*x, **y), 1 / 0))
                with pytest.raises(ZeroDivisionError):
                    setup.set_up(place, plan)
            assert not place.state.is_ready
        with pytest.raises(ConfigurationError, match="begun a shop in EUR"):
            setup.set_up(place, replace(plan, unit="USD"))
        setup.set_up(place, plan)
        assert client.accounts.balance("float.EUR", signer=place.owner("float")) == 70
