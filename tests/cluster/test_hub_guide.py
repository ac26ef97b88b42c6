"""Runs the commands of docs/guides/hub.md in order, starting in an empty directory."""

import json
import re
import shlex
import shutil
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, chdir
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from anyio.from_thread import start_blocking_portal
from tests.client.cli.test_cli import Run, run
from tests.cluster.test_first_payment import cluster_directory
from tests.earlier_clock import earlier_clock
from tests.gateway import fake_model
from tests.gateway.processes import gateway

__all__ = ["cluster_directory", "run"]  # fixtures
pytestmark = [
    pytest.mark.cluster,
    pytest.mark.patient,
    pytest.mark.thorough,
    pytest.mark.timeout(900),
]

UNPAID = "0123456789abcdef0123456789abcdef"


class Reader:
    """Runs the page's commands, waits where the page says so, and keeps lab-a's request log."""

    def __init__(self, run: Run, stack: ExitStack) -> None:
        self.run, self.stack = run, stack
        self.instead: dict[str, str] = {}  # replacements for text on the page
        self.past = stack.enter_context(ExitStack())
        self.past.enter_context(earlier_clock())
        portal = stack.enter_context(start_blocking_portal())
        self.labs = [
            stack.enter_context(portal.wrap_async_context_manager(fake_model.running()))
            for _ in range(2)
        ]
        for port, lab in enumerate(self.labs, 8001):
            lab.prompt_tokens, lab.tokens = 1_000, 500
            self.instead[f"http://127.0.0.1:{port}/v1"] = lab.url

    def type(self, line: str) -> Any:
        for text, here in self.instead.items():
            line = line.replace(text, here)
        program, *words = shlex.split(line, comments=True)
        code = int(line.endswith("# exit code 1"))
        match words:
            case ["cluster", "up", *_]:
                words += ["--timeout-s", "200"]  # a busy machine may exceed the default timeout
            case ["gateway", "init", *_]:
                words += ["--listen", "127.0.0.1:0"]
            case ["gateway", "run"]:
                self.past.close()
                _, url = self.stack.enter_context(gateway(Path.cwd()))
                self.instead["http://127.0.0.1:8080/v1"] = url
                return None
            case [url, *_] if url.endswith("/models"):
                wait_until(lambda: all(x["pricing"] for x in curl(*words)["data"][0]["providers"]))
            case ["gateway", "providers"]:
                wait_until(self.has_collected)
            case ["reconcile", *_] if "--evidence" in words:
                return self.offline(words, code)
            case ["reconcile", *_]:
                self.write_log()
        return curl(*words) if program == "curl" else self.tallystick(*words, code=code)

    def tallystick(self, *words: str, code: int = 0) -> Any:
        ran = self.run(*words, "--json")
        assert ran.exit_code == code, (words, ran.out, ran.err)
        answer = json.loads(ran.out)
        if "api_key" in answer:
            self.instead[f"{answer['name'].upper()}_KEY"] = answer["api_key"]
        if words[0] == "list":
            self.instead["LIST_ID"] = answer["list"]
        return answer

    def has_collected(self) -> bool:
        providers = self.tallystick("gateway", "providers")["providers"]
        return all(Decimal(each["collected"]) for each in providers)

    def write_log(self) -> None:
        with Path("requests.jsonl").open("w") as log:
            for call in self.labs[0].asked:
                (request_id,) = (y for x, y in call.headers.items() if x.lower() == "x-request-id")
                usage = {"prompt_tokens": call.prompt_tokens, "completion_tokens": call.sent}
                log.write(json.dumps({"request_id": request_id, "usage": usage}) + "\n")

    def offline(self, words: list[str], code: int) -> Any:
        """Runs a command in a directory that has only the files that it names."""
        files = [each for each in words if Path(each).is_file()]
        assert len(files) == 3
        Path("offline").mkdir()
        for file in files:
            shutil.copy(file, "offline")
        with chdir("offline"):
            return self.tallystick(*(Path(each).name for each in words), code=code)


def curl(url: str, *options: str) -> Any:
    pairs = list(zip(options[::2], options[1::2], strict=True))
    headers = dict(value.split(": ") for name, value in pairs if name == "-H")
    request = urllib.request.Request(url, dict(pairs).get("-d", "").encode() or None, headers)
    with urllib.request.urlopen(request, timeout=200) as response:
        return json.load(response)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 300
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(2)


def test_hub_guide_commands_produce_the_documented_bills(run: Run, repository_root: Path) -> None:
    page = (repository_root / "docs/guides/hub.md").read_text(encoding="utf-8")
    with ExitStack() as stack:
        reader = Reader(run, stack)
        lines = re.findall(r"(?m)^\$ (.+)", page.replace("\\\n", " "))
        said = [(line, reader.type(line)) for line in lines]

    def answers(text: str) -> list[Any]:
        return [answer for line, answer in said if text in line]

    def usd(minor_units: str) -> Decimal:
        return Decimal(minor_units) / 10**9

    calls = [each["tallystick"] for each in answers("8080/v1/chat")]
    assert [(x["provider"], x["cost"]) for x in calls] == [
        ("lab-a", "0.003 USD"),
        ("lab-b", "0.005 USD"),
    ]
    assert answers("/v1/balance")[0]["available"] == "99.9975"

    def billed(party: str) -> Decimal:
        (answer,) = (x for line, x in said if re.match(f"tallystick bill .*-k {party}", line))
        return usd(str(sum(int(bill["total"]) for bill in answer["bills"])))

    (grant,) = answers("grant report")[0]["grants"]
    paid = {
        x["name"]: Decimal(x["collected"]) for x in answers("gateway providers")[0]["providers"]
    }
    paid |= {"sales": billed("sales"), "support": billed("support"), "finance": usd(grant["kept"])}
    received = {party: billed(party) for party in ("lab-a", "lab-b", "platform")}
    table = re.findall(r"(?m)^\| `(\S+)` \|([\d. ]+)\|([\d. ]+)\|$", page)
    assert paid == {party: Decimal(x) for party, x, _ in table if x.strip()}
    assert received == {party: Decimal(x) for party, _, x in table if x.strip()}

    honest, online, offline = answers("--log requests.jsonl")
    assert (honest["counts"]["matched"], honest["calls"]) == (1, [])
    for found in (online, offline):
        assert [(x["status"], x["request_id"]) for x in found["calls"]] == [("unpaid", UNPAID)]
        assert (found["earned"], found["commission"]["collected"]) == ("3000000", "60000")
    assert offline["verified_receipts"] == 2  # the call and its commission
