"""`tallystick dev` serves a paid response immediately, and leaves only the ledger behind."""

import json
import subprocess
import sys
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
from anyio.from_thread import start_blocking_portal
from tests.cli.commands.command_line import Run, run
from tests.cluster.readme import follow_readme, follow_tutorial
from tests.manual import DOCS

from tallystick import HistoryFilter, Kind
from tallystick.errors import ConfigurationError
from tallystick.texts.amounts import format_amount
from tallystick_cluster import testing
from tallystick_cluster.dev.directory import running_ledger
from tallystick_cluster.layout import ClusterLayout, free_addresses
from tallystick_cluster.manage import process_of
from tallystick_gateway import ApiKeys, Settings, demo_model

__all__ = ["run"]  # a fixture
pytestmark = pytest.mark.cluster

_PROGRAM = "from tallystick.cli import main; main()"


def ask(ledger: testing.DevLedger, model: str = "", **fields: str) -> tuple[str, dict[str, object]]:
    """Returns a streamed response, and the payment details at its end."""
    body = {
        "model": model or ledger.model,
        "stream": True,
        "messages": [{"role": "user", "content": "two words"}],
        **fields,
    }
    request = urllib.request.Request(
        f"{ledger.base_url}/chat/completions",
        json.dumps(body).encode(),
        {"Authorization": f"Bearer {ledger.api_key}", "Content-Type": "application/json"},
    )
    with urllib.request.urlopen(request, timeout=60) as response:
        lines = [line.decode().removeprefix("data: ") for line in response if line.strip()]
    parts = [json.loads(line) for line in lines[:-1]]
    text = "".join(part["choices"][0]["delta"]["content"] for part in parts)
    return text, parts[-1]["tallystick"]


def providers(ledger: testing.DevLedger) -> dict[str, list[str]]:
    """Returns the providers of each model, cheapest first."""
    headers = {"Authorization": f"Bearer {ledger.api_key}"}
    request = urllib.request.Request(f"{ledger.base_url}/models", headers=headers)
    with urllib.request.urlopen(request, timeout=60) as response:
        return {x["id"]: [y["name"] for y in x["providers"]] for x in json.load(response)["data"]}


def cost(text: str, price_in: int, price_out: int) -> int:
    """Returns the cost of a response to a two-word prompt, at prices per thousand tokens."""
    return (2 * price_in + len(text.split()) * price_out) // 1_000


def tallystick(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", _PROGRAM, *arguments]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)


def first_page(ledger: testing.DevLedger, role: str) -> httpx.Response:
    """Logs in with a role's link."""
    headers = {"Origin": ledger.base_url.removesuffix("/v1")}
    with httpx.Client(headers=headers, follow_redirects=True, trust_env=False, timeout=60) as http:
        form = {"secret": ledger.login_links[role]}
        return http.post(f"{ledger.console_url}login", data=form).raise_for_status()


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory in which one test leaves a ledger for the next."""
    return tmp_path_factory.mktemp("dev") / "ledger"


@pytest.mark.extended
def test_paid_response_has_a_receipt_that_verifies_after_shutdown(place: Path) -> None:
    with testing.running(place) as ledger:
        text, paid = ask(ledger)
        assert text.startswith("You wrote: two words.")
        with pytest.raises(urllib.error.HTTPError, match="402"):  # others pay by x402
            ask(replace(ledger, api_key="x402"))
        charged = cost(text, 150_000, 600_000)  # nano-USD; 0.15 and 0.60 USD for a million
        assert paid["cost"] == format_amount(charged, "USD", 9)
        with ledger.client() as client:
            assert client.accounts.balance("acme.USD") == 100 * 10**9 - charged
        number = str(paid["receipt"])
        assert tallystick(place, "receipt", "acme.USD", number).returncode == 0
        pages = {first_page(ledger, role).url for role in ledger.login_links}
        assert len(pages) == 4
        second = tallystick(place, "dev", "--dir", str(place))
        assert "is already running in" in second.stderr
        assert process_of(ClusterLayout.open(place), 1) is not None
    assert process_of(ClusterLayout.open(place), 1) is None
    verified = tallystick(place, "verify", f"{number}.tlog-proof")
    assert verified.stdout.endswith("Verified.\n"), verified.stderr
    assert " for demo: " in verified.stdout


@pytest.mark.extended
@pytest.mark.parametrize(
    ("follow", "page"), [(follow_readme, "../README.md"), (follow_tutorial, "getting-started.md")]
)
def test_the_first_programs_print_what_their_page_says(follow, page, tmp_path):
    with testing.running(tmp_path / "tallystick-cluster") as ledger:
        follow(DOCS / page, ledger)


@pytest.mark.extended
def test_restart_reuses_the_ledger_and_applies_a_price_list(place: Path, tmp_path: Path) -> None:
    (tmp_path / "prices.csv").write_text("model;input;output\nfree;free;free\nours;1,50;6\n")
    with testing.running(place) as ledger:
        key = ledger.api_key
        before = ask(ledger)[1]
        added = tallystick(place, "cluster", "add", "--dir", str(place))
        assert added.returncode == 0, added.stderr
        layout = ClusterLayout.open(place)
        assert process_of(layout, 2) is not None
    assert [process_of(layout, node) for node in (1, 2)] == [None, None]
    settings = place / "gateway/gateway.toml"  # as earlier releases wrote it
    settings.write_text(settings.read_text().partition("[console]")[0])
    for name in ("gateway/float.key", "keys/shop.float.key", "keys/operator.audit.key"):
        (place / name).unlink()
    with testing.running(place, "--prices", str(tmp_path / "prices.csv")) as ledger:
        assert ledger.console_url == f"http://{Settings.load(settings.parent).listen}/console/"
        with ledger.client("operator.audit") as auditor:
            assert auditor.accounts.balance("shop.float.USD") == 10_000 * 10**9
        assert (ledger.api_key, ledger.model) == (key, "free")
        assert ask(ledger)[1]["cost"] == "0.00 USD"
        text, paid = ask(ledger, "ours")
        assert paid["cost"] == format_amount(cost(text, 1_500_000, 6_000_000), "USD", 9)
        assert int(str(paid["receipt"])) > int(str(before["receipt"]))


@pytest.mark.extended
@pytest.mark.timeout(600)
def test_providers_are_paid_directly_and_follow_the_options_of_each_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place, (live, dead) = tmp_path / "ledger", free_addresses(2)
    monkeypatch.setenv("TALLYSTICK_GATEWAY_DATABASE", "invalid")
    monkeypatch.setenv("TALLYSTICK_GATEWAY_SECRET", "too short")
    monkeypatch.setenv("TALLYSTICK_GATEWAY_OLD_SECRET", "too short")

    def hub(model: str, **servers: str) -> list[str]:
        return [f"--model={model}", *(f"--provider={x}=http://{y}/v1" for x, y in servers.items())]

    def earned(ledger: testing.DevLedger, provider: str) -> int:
        with ledger.client(provider) as client:
            return client.accounts.balance(f"{provider}.hub")

    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(demo_model.running(live)),
    ):
        with testing.running(place, *hub("m", one=dead, two=live)) as ledger:
            text, paid = ask(ledger)
            price = cost(text, 150_000, 600_000)
            assert paid["provider"] == "two"
            assert (earned(ledger, "one"), earned(ledger, "two")) == (0, price)

        with testing.running(place) as ledger, ThreadPoolExecutor(8) as pool:
            assert providers(ledger) == {"demo": ["shop", "other-shop"]}
            assert {x["provider"] for _, x in pool.map(ask, [ledger] * 8)} == {"shop"}
            assert ask(ledger, provider="other-shop")[1]["provider"] == "other-shop"
            assert earned(ledger, "other-shop") == 2 * price
            assert tallystick(place, "key", "add", "reader", "--scope", "audit").returncode == 0

        with testing.running(place, *hub("n", two=live)) as ledger:
            assert providers(ledger) == {"n": ["two"]}
            ask(ledger)
            assert earned(ledger, "two") == 2 * price

        with testing.running(place, "--model=m", f"--upstream=http://{live}/v1") as ledger:
            assert providers(ledger) == {"m": ["shop"]}

    taken = tallystick(place, "dev", "--dir", str(place), *hub("m", reader=live))
    assert "reader.key already exists" in taken.stderr.replace("\n", "")


@pytest.mark.extended
def test_sample_traffic_covers_a_month_and_the_real_clock_returns(tmp_path: Path) -> None:
    day_ns = 86_400 * 10**9
    with testing.running(tmp_path, "--sample-traffic", "--time-zone=Asia/Shanghai") as ledger:
        assert len(providers(ledger)) == 3
        paid = ask(ledger)[1]
        with ledger.client() as client:
            records = [*client.history("acme.USD", wanted=HistoryFilter((Kind.CAPTURE,)))]
        assert records[0].sequence == paid["receipt"]
        assert {(time.time_ns() - x.timestamp_ns) // day_ns for x in records} == {*range(30)}
        page = first_page(ledger, "seller").text
        assert "Sample traffic from" in page
        assert "Asia/Shanghai" in page
    keys = ApiKeys(tmp_path / "gateway")
    assert (len(keys.all()), len(keys.children(keys.get("acme")))) == (14, 2)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--provider a=http://127.0.0.1:1/v1", "--provider requires a model"),
        ("--model m --provider http://127.0.0.1:1/v1", "Expected NAME=URL"),
        ("--model m --provider ../a=http://127.0.0.1:1/v1", "Invalid --provider: '../a'"),
        ("--model m --provider a=127.0.0.1:1", "Invalid URL for --provider a"),
        ("--model m --upstream 127.0.0.1:1", "Invalid URL for --upstream"),
        ("--time-zone Mars/Olympus", "must be a time zone"),
        ("--model m --provider acme=http://127.0.0.1:1", "acme is reserved"),
        ("--model m --provider a=http://127.0.0.1:1 --provider a=x", "a is given twice"),
        ("--model m --provider a=x --upstream y", "cannot be combined with --upstream"),
    ],
)
def test_invalid_servers_are_refused_before_anything_is_created(
    run: Run, tmp_path: Path, options: str, message: str
) -> None:
    ran = run("dev", "--dir", "ledger", *options.split())
    assert ran.exit_code != 0
    assert message in ran.err
    assert not (tmp_path / "ledger").exists()


def test_dev_refuses_a_directory_it_did_not_create(tmp_path: Path) -> None:
    (tmp_path / "cluster.json").write_text("{}")
    with pytest.raises(ConfigurationError, match="was not created by"), running_ledger(tmp_path):
        pass
    assert [path.name for path in tmp_path.iterdir()] == ["cluster.json"]
    (tmp_path / "cluster.json").rename(tmp_path / "dev.json")
    with (
        pytest.raises(ConfigurationError, match="its setup was interrupted"),
        running_ledger(tmp_path),
    ):
        pass
