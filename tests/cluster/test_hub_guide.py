"""Runs the commands of docs/guides/hub.md in order, with one directory and HOME for each party."""

import json
import re
import shlex
import shutil
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, chdir, suppress
from decimal import Decimal
from itertools import takewhile
from pathlib import Path
from typing import Any

import pytest
from anyio.from_thread import start_blocking_portal
from tests.apps.gateway import fake_model
from tests.apps.gateway.processes import gateway
from tests.cli.commands.command_line import Run, run
from tests.cluster.user_directory import cluster_directory
from tests.earlier_clock import earlier_clock

from tallystick import Client, Scope

__all__ = ["cluster_directory", "run"]  # fixtures
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900), pytest.mark.extended]

PARTIES = ("operator", "finance", "platform", "lab-a", "lab-b", "sales", "support")
UNPAID = "0123456789abcdef0123456789abcdef"


class Reader:
    """Runs the page's commands, waits where the page says so, and keeps lab-a's request log."""

    def __init__(self, run: Run, stack: ExitStack, patch: pytest.MonkeyPatch) -> None:
        self.run, self.stack, self.patch, self.root = run, stack, patch, Path.cwd()
        self.owner_keys: dict[str, set[bytes]] = {}
        self.seen: dict[str, set[bytes]] = {party: set() for party in PARTIES}
        for party in PARTIES:
            (self.root / party / "home").mkdir(parents=True)
        stack.callback(self.type, "operator", "tallystick cluster down")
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

    def type(self, party: str, line: str) -> Any:
        self.patch.chdir(self.root / party)
        self.patch.setenv("HOME", str(self.root / party / "home"))
        *files, target = line.split()[1:]
        answer = (
            [shutil.copy(x, target) for x in files] if line[:3] == "cp " else self.execute(line)
        )
        for name, seen in self.seen.items():
            found = (x for x in (self.root / name).rglob("*") if x.is_file())
            for file in (x for x in found if not any(y.startswith("node-") for y in x.parts)):
                with suppress(FileNotFoundError):  # the gateway is running
                    seen.update(re.findall(rb"[0-9a-f]{64}", file.read_bytes()))
        return answer

    def lasting_owner_keys(self, party: str) -> set[bytes]:
        """Returns the seeds of a party's active OWNER keys, which must all be in its directory."""
        with Client.from_profile(self.root / party) as client:
            owners = [
                x
                for x in client.keys(client.principal)
                if x.scope is Scope.OWNER and not x.revoked_at
            ]
            assert [each.key for each in owners] == [client.signer.public_key]
            return {client.signer.key.seed.hex().encode()}

    def execute(self, line: str) -> Any:
        for text, here in self.instead.items():
            line = line.replace(text, here)
        program, *words = shlex.split(line, comments=True)
        code = int(line.endswith("# exit code 1"))
        match words:
            case ["cluster", "down"] if not self.owner_keys:
                parties = [x for x in PARTIES if (self.root / x / "tallystick.toml").exists()]
                self.owner_keys = {x: self.lasting_owner_keys(x) for x in parties}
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


def test_hub_guide_commands_produce_the_documented_bills(
    run: Run, repository_root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = (repository_root / "docs/guides/hub.md").read_text(encoding="utf-8")
    with ExitStack() as stack:
        reader = Reader(run, stack, monkeypatch)
        lines = re.findall(r"(?m)^([\w-]*)\$ (.+)", page.replace("\\\n", " "))
        said = [(f"{party}$ {line}", reader.type(party, line)) for party, line in lines]

    assert reader.owner_keys.keys() == {*PARTIES} - {"operator"}
    for party, seeds in reader.owner_keys.items():
        assert [name for name, seen in reader.seen.items() if seen & seeds] == [party]

    setup = [*takewhile(lambda x: "curl" not in x, (line for line, _ in said))]
    commands = [line for line in setup if "$ tallystick" in line]
    files = [x for line in setup if "$ cp" in line for x in line.split()[2:-1]]
    assert (len(commands), len(files)) == (25, 12)
    assert [sum("lab-a" in x for x in each) for each in (commands, files)] == [3, 2]
    assert not [line for line in setup if re.search(r"[0-9a-f]{32}|\b[A-Z_]*ID\b", line)]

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
        (answer,) = (x for line, x in said if line.startswith(f"{party}$ tallystick bill"))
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

    first, again = answers("join lab-b")
    assert (first["account"], first["warnings"]) == (again["account"], [])

    honest, online, offline = answers("--log requests.jsonl")
    assert (honest["counts"]["matched"], honest["calls"]) == (1, [])
    for found in (online, offline):
        assert [(x["status"], x["request_id"]) for x in found["calls"]] == [("unpaid", UNPAID)]
        assert (found["earned"], found["commission"]["collected"]) == ("3000000", "60000")
    assert offline["verified_receipts"] == 2  # the call and its commission
