"""`tallystick dev` serves a paid response immediately, and leaves only the ledger behind."""

import json
import subprocess
import sys
import urllib.error
import urllib.request
from dataclasses import replace
from pathlib import Path

import pytest

from tallystick.errors import ConfigurationError
from tallystick.texts.amounts import format_amount
from tallystick_cluster import testing
from tallystick_cluster.dev.directory import running
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import process_of

pytestmark = pytest.mark.cluster

_PROGRAM = "from tallystick.cli import main; main()"


def ask(ledger: testing.DevLedger, model: str = "") -> tuple[str, dict[str, object]]:
    """Returns a streamed response, and the payment details at its end."""
    body = {
        "model": model or ledger.model,
        "stream": True,
        "messages": [{"role": "user", "content": "two words"}],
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


def cost(text: str, price_in: int, price_out: int) -> int:
    """Returns the cost of a response to a two-word prompt, at prices per thousand tokens."""
    return (2 * price_in + len(text.split()) * price_out) // 1_000


def tallystick(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", _PROGRAM, *arguments]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory in which one test leaves a ledger for the next."""
    return tmp_path_factory.mktemp("dev") / "ledger"


@pytest.mark.thorough
def test_an_answer_is_paid_and_proved_after_the_end(place: Path) -> None:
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
        second = tallystick(place, "dev", "--dir", str(place))
        assert "is already running in" in second.stderr
        assert process_of(ClusterLayout.open(place), 1) is not None
    assert process_of(ClusterLayout.open(place), 1) is None
    verified = tallystick(place, "verify", f"{number}.tlog-proof")
    assert verified.stdout.endswith("Verified.\n"), verified.stderr
    assert "usage   demo: " in verified.stdout


@pytest.mark.thorough
def test_a_ledger_is_kept_and_grows_and_sells_by_a_price_list(place: Path, tmp_path: Path) -> None:
    (tmp_path / "prices.csv").write_text("model;input;output\nfree;free;free\nours;1,50;6\n")
    with testing.running(place) as ledger:
        key = ledger.api_key
        before = ask(ledger)[1]
        added = tallystick(place, "cluster", "add", "--dir", str(place))
        assert added.returncode == 0, added.stderr
        layout = ClusterLayout.open(place)
        assert process_of(layout, 2) is not None
    assert [process_of(layout, node) for node in (1, 2)] == [None, None]
    with testing.running(place, "--prices", str(tmp_path / "prices.csv")) as ledger:
        assert (ledger.api_key, ledger.model) == (key, "free")
        assert ask(ledger)[1]["cost"] == "0.00 USD"
        text, paid = ask(ledger, "ours")
        assert paid["cost"] == format_amount(cost(text, 1_500_000, 6_000_000), "USD", 9)
        assert int(str(paid["receipt"])) > int(str(before["receipt"]))


def test_a_ledger_of_somebody_else_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "cluster.json").write_text("{}")
    with pytest.raises(ConfigurationError, match="was not created by"), running(tmp_path):
        pass
    assert [path.name for path in tmp_path.iterdir()] == ["cluster.json"]
    (tmp_path / "cluster.json").rename(tmp_path / "dev.json")
    with pytest.raises(ConfigurationError, match="its setup was interrupted"), running(tmp_path):
        pass
