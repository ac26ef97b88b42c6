"""Runs the manual's commands for support, the month-end close and on-call duty, after a sale."""

import json
import shlex
import shutil
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from tests.apps.gateway import fake_model
from tests.apps.gateway.processes import gateway
from tests.cli.commands.command_line import Run, run
from tests.cluster.user_directory import cluster_directory
from tests.manual import FENCE, section

from tallystick import Client
from tallystick.base import blocking_calls
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import wait_ready

__all__ = ["cluster_directory", "run"]  # fixtures
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600), pytest.mark.extended]

SALE = r"""$ tallystick cluster up
$ tallystick principal new shop acme
$ tallystick unit new USD --issuer shop
$ tallystick account open shop acme --unit USD
$ tallystick issue acme.usd 50 USD --idempotency-key pi_3Nx -k shop
$ tallystick credit acme.usd 500 USD -k shop
$ tallystick gateway init --upstream http://127.0.0.1:8000/v1 --prices prices.csv -k shop
$ tallystick gateway new-key acme --account acme.usd --daily '5 USD' -k acme
$ tallystick gateway run
$ curl http://127.0.0.1:8080/v1/chat/completions -H "Authorization: Bearer API_KEY" \
    -H "Content-Type: application/json" \
    -d '{"model": "m-large", "messages": [{"role": "user", "content": "Hello!"}]}'
$ tallystick bill acme -k shop
"""


class Reader:
    """Runs the page's commands, after any preconditions such as the loss of a disk."""

    def __init__(self, run: Run, ledger: Path, model_url: str, running: ExitStack) -> None:
        self.run, self.ledger, self.running = run, ledger, running
        this_month = datetime.now(UTC).replace(day=1)
        self.instead = {  # replacements for text on the page
            "http://127.0.0.1:8000/v1": model_url,
            # The later month is first, so that no result is replaced again.
            "2027-01": f"{this_month + timedelta(31):%Y-%m}",
            "2026-12": f"{this_month:%Y-%m}",
        }

    def type(self, line: str) -> Any:
        for text, here in self.instead.items():
            line = line.replace(text, here)
        words = shlex.split(line, comments=True)
        match words[1:]:
            case ["cluster", "up"]:
                words += ["--timeout-s", "200"]  # a busy machine may exceed the default timeout
            case ["gateway", "run"]:
                return self.start_gateway()
            case ["dispute", "list", *_]:
                with Client.from_profile(self.ledger, key="acme") as acme:
                    acme.disputes.open(int(self.instead["NUMBER"]), 5_000_000)
            case ["cluster", "start", "--node", node]:
                self.tallystick("cluster", "kill", "--node", node)
            case ["node", "recover", lost]:
                wait_ready(ClusterLayout.open(self.ledger), 200)
                self.tallystick("cluster", "kill", "--node", lost[-1])
                shutil.rmtree(lost)
        return {"tallystick": self.tallystick, "curl": self.curl}[words[0]](*words[1:])

    def tallystick(self, *words: str) -> Any:
        ran = self.run(*words, "--json")
        assert ran.exit_code == 0, (words, ran.out, ran.err)
        answer = json.loads(ran.out)
        self.instead |= {"API_KEY": answer["api_key"]} if "api_key" in answer else {}
        return answer

    def start_gateway(self) -> None:
        settings = self.ledger.parent / "gateway/gateway.toml"
        settings.write_text(f'listen = "127.0.0.1:0"\n{settings.read_text()}')
        _, url = self.running.enter_context(gateway(self.ledger.parent))
        self.instead["http://127.0.0.1:8080/v1"] = url

    def curl(self, url: str, *options: str) -> Any:
        pairs = list(zip(options[::2], options[1::2], strict=True))
        headers = dict(value.split(": ") for name, value in pairs if name == "-H")
        request = urllib.request.Request(url, dict(pairs)["-d"].encode(), headers)
        with urllib.request.urlopen(request, timeout=200) as response:
            answer = json.load(response)
        self.instead["NUMBER"] = str(answer["tallystick"]["receipt"])
        return answer


@pytest.fixture
def model() -> Iterator[fake_model.FakeModel]:
    """Stands in for the reader's model server. A response costs enough for the page's refunds."""
    serving = fake_model.running()
    served = blocking_calls.run(serving.__aenter__())
    served.tokens = 3_000
    yield served
    blocking_calls.run(serving.__aexit__(None, None, None))


def test_routine_commands_give_the_documented_results(
    run: Run, model: fake_model.FakeModel, cluster_directory: Path
) -> None:
    blocks = FENCE.findall(
        section("guides/statements.md", "Customer support")
        + section("guides/statements.md", "Month-end close")
        + section("operations/monitoring.md", "On call")
    )
    Path("prices.csv").write_text("model,input,output\nm-large,1.50,6\n")
    shell = (SALE + "".join(text for _, text in blocks)).replace("\\\n", " ")
    with ExitStack() as running:
        reader = Reader(run, cluster_directory, model.url, running)
        said = {line[2:]: reader.type(line[2:]) for line in shell.splitlines()}

    def answer(beginning: str) -> Any:
        return next(said[line] for line in said if line.startswith(beginning))

    assert answer("curl")["tallystick"]["cost"] == "0.0180105 USD"  # 7 tokens in, 3,000 out
    (bill,) = answer("tallystick bill --month")["bills"]
    assert bill["total"] == str(18_010_500 - 10_000_000 - 5_000_000)  # a refund and a dispute
    assert answer("tallystick statement --principal acme")["is_right"]
    assert answer("tallystick status")["digests_agree"]
    assert answer("tallystick node recover")["nodes"] == 3
    assert answer("tallystick backup")["cosigners"]
