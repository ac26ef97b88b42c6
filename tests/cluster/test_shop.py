"""`tallystick shop` goes from a URL to a shop that runs without its OWNER keys, and can grow."""

import json
import re
import shutil
import subprocess
import time
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
from anyio.from_thread import start_blocking_portal
from tests.console.browsing import Visitor, tile
from tests.console.conftest import eventually
from tests.gateway import fake_model
from tests.gateway.conftest import HELLO
from tests.gateway.processes import TALLYSTICK

from tallystick import ConfigurationError
from tallystick_cluster.dev import shop as setup
from tallystick_cluster.dev.directory import DevMarket, running_nodes
from tallystick_cluster.dev.shop import back_up_node_keys
from tallystick_cluster.layout import ClusterLayout, create_cluster, free_addresses
from tallystick_cluster.manage import kill_node, process_of
from tallystick_gateway import Route, Settings
from tallystick_gateway.settings import Console

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def run(directory, *words):
    return subprocess.run(
        [TALLYSTICK, *words], cwd=directory, capture_output=True, text=True, check=False
    )


@contextmanager
def running_shop(directory, *words):
    """Yields what the command has printed, and the seller's link."""
    command = [TALLYSTICK, "shop", *words]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, text=True) as process:
        try:
            said = ""
            while "Ctrl-C" not in said:
                said += (line := process.stdout.readline())
                assert line, said
            yield said, re.search(r"http\S+#\w+", said)[0]
        finally:
            process.terminate()
    assert process.returncode == 0


@pytest.fixture
def model():
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(fake_model.running()) as it,
    ):
        yield it


def test_a_shop_runs_without_its_keys_keeps_its_prices_and_grows(tmp_path, model):
    (listen,), home = free_addresses(1), tmp_path / "shop"
    words = model.url, "--listen", listen, "--price", "input=1,output=4"
    words += "--time-zone", "Asia/Shanghai"
    origin, safe = f"http://{listen}", tmp_path / "safe"
    with running_shop(tmp_path, *words) as (said, _):
        assert re.findall(r"^  shop/(\w+)", said, re.MULTILINE) == ["keys", "authority", "keep"]
        assert "which everybody on the ledger can read" in said
    safe.mkdir()
    for name in ("keys", "authority", "keep"):
        shutil.move(home / name, safe)
    assert not [x for x in home.rglob("*.key") if x.parent.name not in {"gateway", "identity"}]
    (name,) = Settings.load(home / "gateway").routes

    def cost():
        headers, body = {"x-api-key": key}, {"model": name, "messages": HELLO}
        reply = httpx.post(
            f"{origin}/v1/chat/completions", json=body, headers=headers, trust_env=False, timeout=60
        )
        return reply.headers.get("x-tallystick-cost")

    with running_shop(tmp_path, *words) as (said, link):
        assert "off this machine" not in said
        assert "already running" in run(tmp_path, "shop").stderr
        logged = json.loads(run(home, "gateway", "audit-log", "--json").stdout)["entries"]
        assert {each["actor"].partition(":")[0] for each in logged} == {"command"}
        added = run(
            home, "gateway", "add-customer", "ann", "--managed", "--monthly", "5 USD", "--json"
        )
        key, seller = json.loads(added.stdout or added.stderr)["api_key"], Visitor(origin, link)
        assert run(home, "top-up", "credit", "ann", "10 USD", "--id", "1").returncode == 0
        assert (cost(), tile(seller.page("/codes"), "In the float")) == (
            "0.000027 USD",
            "9,990.00 USD",
        )

        form = {"model": name, "before": "input=1,output=4", "input": "2", "cache_read": "0.5"}
        wrong = seller.post("/own-prices", **form, output="8,5")
        assert (wrong.status_code, "output: expected" in wrong.text) == (400, True)
        assert 'value="8,5"' in wrong.text
        assert seller.post("/own-prices", **form, output="8").status_code == 303
        assert seller.post("/own-prices", **form, output="9").status_code == 409
        eventually(lambda: cost() == "0.000054 USD")

        (lab := tmp_path / "lab").mkdir()
        (lab / "invitation.json").write_bytes(seller.post("/providers/invite", name="lab").content)
        assert seller.post("/providers/invite", name="lab").status_code == 400
        offer = "--upstream", model.url, "--model", "other", "--price", "input=1,output=1"
        joined = run(lab, "gateway", "join", "invitation.json", *offer)
        assert joined.returncode == 0, joined.stderr
        shown = seller.post("/providers/accept", file=(lab / "lab.provider.json").read_text())
        assert "The offer of lab" in shown.text

    for each in safe.iterdir():
        shutil.move(each, home)
    with running_shop(tmp_path, *words) as (said, _):
        assert "input 2, output 8, cache_read 0.5" in said
        for _ in range(2):
            grown = run(tmp_path, "cluster", "add", "--dir", "shop")
            assert grown.returncode == 0, grown.stderr
        layout = ClusterLayout.open(home)
        kill_node(layout, 1)
        eventually(lambda: cost() == "0.000054 USD")
        eventually(lambda: process_of(layout, 1))
    assert not any(process_of(layout, each) for each in (1, 2, 3))


def test_what_the_guide_says_to_keep_restores_an_older_shop(tmp_path, model, repository_root):
    guide = (repository_root / "docs/guides/shop.md").read_text()
    guide = guide.replace(" /backup/", " ../backup/").replace("--decide", "--decide --yes")
    home, safe = tmp_path / "shop", tmp_path / "safe"

    def succeed(*words):
        done = run(home, *words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def follow_guide(commands):
        for line in re.findall(rf"^tallystick ((?:{commands}) .*)", guide, re.MULTILINE):
            succeed(*line.split())

    with running_shop(tmp_path, model.url, "--listen", *free_addresses(1)):
        succeed("gateway", "add-customer", "ann", "--managed")
    shutil.rmtree(home / "keep")  # as release 0.5.0 left a shop
    (home / "shop.json").write_text('{"api_key": "", "is_ready": true}')
    with running_shop(tmp_path) as (said, _):
        assert "shop/keep" in said
        succeed("top-up", "credit", "ann", "10 USD", "--id", "1")
        follow_guide("key add|backup|gateway backup")

    for folder in re.findall(r"^\| `(\w+)/`", guide, re.MULTILINE):
        shutil.copytree(home / folder, safe / folder)
    (safe / "gateway").mkdir()
    for pattern in ("*", "gateway/gateway.toml", "gateway/secret", "gateway/*.key"):
        for path in filter(Path.is_file, home.glob(pattern)):
            shutil.copy(path, safe / path.relative_to(home))
    shutil.rmtree(home)
    safe.rename(home)
    follow_guide("restore|gateway restore")
    with running_shop(home, "--dir", "."):
        succeed("top-up", "credit", "ann", "5 USD", "--id", "2")
        assert "can spend 9985.00 USD" in succeed("account", "show", "float.USD")


def test_keys_of_a_node_on_another_disk_are_saved_in_the_shop(tmp_path):
    home = tmp_path / "shop"
    create_cluster(home, node_count=1, now_ns=time.time_ns())
    (home / "node-1").symlink_to((home / "node-1").rename(tmp_path / "data"))
    back_up_node_keys(DevMarket(home, "shop"))
    assert (home / "keep/node-1/node.toml").is_file()
    assert not (tmp_path / "keep").exists()


def test_a_folder_with_only_the_saved_keys_is_left_alone(tmp_path):
    (tmp_path / "authority").mkdir()
    place = DevMarket(tmp_path, "shop")
    with pytest.raises(ConfigurationError, match="was lost") as caught, running_nodes(place):
        pass
    assert caught.value.advice.startswith("Keep the directory")
    assert not place.notes.exists()


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ((), "Missing the URL"),
        (("closed",), "does not respond"),
        (("URL", "--price", "input=1,output=a"), "Invalid price"),
        (("URL", "--time-zone", "Mars"), "time_zone"),
        (("URL", "--unit", "U S"), "unit|symbol"),
        (("URL", "--model", "m" * 300), "model|name"),
    ],
)
def test_bad_options_create_nothing(tmp_path, model, words, message):
    urls = {"URL": model.url, "closed": f"http://{free_addresses(1)[0]}/v1"}
    done = run(tmp_path, "shop", *(urls.get(each, each) for each in words))
    assert (done.returncode > 0, bool(re.search(message, done.stderr))) == (True, True), done.stderr
    assert not [*tmp_path.iterdir()]


def test_an_interrupted_set_up_continues_and_funds_the_float_once(tmp_path, monkeypatch):
    route = Route(
        upstream="http://127.0.0.1:1/v1", max_output=9, prices={"input": "1", "output": "1"}
    )
    place, plan = (
        DevMarket(tmp_path, "shop"),
        setup.ShopPlan("EUR", {"m": route}, "127.0.0.1:0", Console(), 7),
    )
    with running_nodes(place), place.client() as client:
        for step in ("open_gateway", "write_text", "open_float", "note_account"):
            with monkeypatch.context() as patch:
                real = getattr(setup, step)
                patch.setattr(setup, step, lambda *x, real=real, **y: (real(*x, **y), 1 / 0))
                with pytest.raises(ZeroDivisionError):
                    setup.set_up(place, plan)
            assert not setup.is_ready(place)
        with pytest.raises(ConfigurationError, match="begun a shop in EUR"):
            setup.set_up(place, replace(plan, unit="USD"))
        setup.set_up(place, plan)
        assert client.accounts.balance("float.EUR", signer=place.owner("float")) == 70
