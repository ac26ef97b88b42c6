"""Runs `recordings/script.txt` on a real ledger and hub, and describes each step's result.

    python -m tests.released.results

records the last release's results, which `test_results.py` compares with today's. A result is a set
of facts, such as `exit=0` or `.bills[].unit:str`. A later release may add facts, but must keep all.
"""

import asyncio
import json
import os
import re
import shlex
import tempfile
import time
import tomllib
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from subprocess import PIPE
from typing import NamedTuple

import aiohttp
from prometheus_client.parser import text_string_to_metric_families
from tests.apps.gateway import fake_model
from tests.earlier_clock import earlier_clock
from tests.released.programs import LAST, RELEASES, TODAY, python_sources

from tallystick_cluster.layout import free_addresses

RECORDINGS = Path(__file__).with_name("recordings")
Results = dict[str, set[str]]  # by step

# Keys whose values are the same in every run, and keys that may identify an item of a list.
_VALUES = {"code", "object", "view", "cost", "total", "ok", "prompt_tokens", "input_tokens"}
_IDENTIFIERS = ("model", "name")
_OF_THE_MACHINE = (".problems", ".warnings", ".alarms")  # these lists may be empty elsewhere
_STEP = re.compile(r"(eventually )?(?:(\w+) = )?(.+)")
_ADMIN_TOKEN = "t" * 40
_SETTLE_S = 3  # before an eventual result is recorded
_PATIENCE_S = 40  # until an eventual result must match its recording
# Runs all commands in one process, because an import takes longer than most commands.
_COMMAND_LOOP = """
import contextlib, io, json, sys
from tallystick.cli import main
lines, sys.stdin = sys.stdin, io.StringIO()
for line in lines:
    sys.argv, code = ["tallystick", *json.loads(line), "--json"], 0
    with contextlib.redirect_stdout(io.StringIO()) as output:
        try:
            main()
        except SystemExit as end:
            code = int(end.code or 0)
    print(json.dumps([code, output.getvalue()]), flush=True)
"""


class Step(NamedTuple):
    eventually: str
    name: str
    text: str


def read_script() -> list[Step]:
    lines = (RECORDINGS / "script.txt").read_text().splitlines()
    return [Step(*_STEP.fullmatch(x).groups("")) for x in lines if x and not x.startswith("#")]


def read_recording() -> Results:
    recorded = json.loads((RECORDINGS / f"{LAST}.json").read_text())
    return {step: set(facts.split()) for step, facts in recorded.items()}


def json_facts(value: object, path: str = "") -> Iterator[str]:
    """Yields each key's path and type. A null promises only its key."""
    if path:
        yield path
    if value is not None:
        yield f"{path}:{type(value).__name__}"
    if isinstance(value, dict):
        for key, each in value.items():
            name = re.sub(r"[0-9a-f]{32,}", "ID", key).replace(" ", "_")
            yield from json_facts(each, f"{path}.{name}")
    elif isinstance(value, list) and not path.endswith(_OF_THE_MACHINE):
        for each in value:
            yield from json_facts(each, f"{path}[]")
        for key in _IDENTIFIERS:
            names = [str(each[key]) for each in value if isinstance(each, dict) and key in each]
            if names and len(set(names)) == len(value):
                yield f"{path}[].{key}:unique"
    elif value is not None and path.rpartition(".")[2] in _VALUES:
        yield f"{path}={value}".replace(" ", "_")


def metric_facts(text: str) -> Iterator[str]:
    for family in text_string_to_metric_families(text):
        if family.name.startswith("tallystick") and not family.name.endswith("_created"):
            yield f"{family.name}:{family.type}"
            for sample in family.samples:
                yield f"{family.name}{{{','.join(sorted(sample.labels.keys() - {'le'}))}}}"


def _parse(text: str) -> object:
    """Parses JSON, JSON Lines or an event stream. Other text gives an empty list."""
    with suppress(ValueError):
        return json.loads(text)
    return [json.loads(each) for each in re.findall(r"^(?:data: )?(\{.*)", text, re.MULTILINE)]


class _Installation:
    """One version of Tallystick in an empty directory. `sources` is "" for this checkout."""

    def __init__(self, home: Path, sources: str, stack: AsyncExitStack) -> None:
        self._home, self._sources, self._stack = home, sources, stack

    async def start(self) -> None:
        stack = self._stack
        self._behind_ns = stack.enter_context(earlier_clock())
        self._http = await stack.enter_async_context(aiohttp.ClientSession())
        model = await stack.enter_async_context(fake_model.running())
        self._commands = await stack.enter_async_context(self._python("-c", _COMMAND_LOOP))
        stack.push_async_callback(self._command, "cluster down")
        # In this zone, no month ends during the run.
        zone = "Asia/Shanghai" if time.gmtime().tm_hour in {23, 0} else "UTC"
        self._variables = {"upstream": model.url, "admin": _ADMIN_TOKEN, "zone": zone}

    async def run(self, step: Step) -> set[str]:
        text = re.sub(r"\$([\w.]+)", self._look_up, step.text)
        if text == "gateway run":
            await self._start_gateway()
            return set()
        if text.startswith("METRICS"):
            async with self._http.get(f"http://{text.split()[1]}/metrics") as response:
                return set(metric_facts(await response.text()))
        if text[0].isupper():
            facts, output = await self._request(*text.split(maxsplit=3))
        else:
            facts, output = await self._command(text)
        if facts.isdisjoint({"exit=0", "status=200", "status=201"}):
            print(f"{text}\n    {' '.join(output.split())[:300]}")
        self._variables[step.name] = parsed = _parse(output)
        return facts | set(json_facts(parsed))

    def _look_up(self, reference: re.Match[str]) -> str:
        value = self._variables
        for key in reference[1].split("."):
            value = value[int(key) if key.isdigit() else key]
        return str(value)

    async def _command(self, line: str) -> tuple[set[str], str]:
        self._commands.stdin.write(f"{json.dumps(shlex.split(line))}\n".encode())
        code, output = json.loads(await self._commands.stdout.readline())
        return {f"exit={code}"}, output

    async def _request(
        self, method: str, path: str, token: str = "", body: str | None = None
    ) -> tuple[set[str], str]:
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        for _ in range(_PATIENCE_S):
            response = await self._http.request(
                method, self._url + path, data=body, headers=headers
            )
            text = await response.text()
            if response.status not in {429, 503}:  # as after a stall
                break
            await asyncio.sleep(1)
        facts = {f"status={response.status}", response.content_type}
        if response.content_type != "text/event-stream":  # a slow stream starts without them
            facts |= {name for name in map(str.lower, response.headers) if name.startswith("x-")}
        return facts, text

    async def _start_gateway(self) -> None:
        self._behind_ns[0] = 0  # the rate cards take effect
        node = tomllib.loads(next(self._home.rglob("node.toml")).read_text())
        (metrics,) = free_addresses(1)
        self._variables |= {"node": node["listen_metrics"], "gateway": metrics}
        arguments = f"gateway run --listen 127.0.0.1:0 --metrics {metrics}".split()
        running = self._python(TODAY.binaries / "tallystick", *arguments)
        gateway = await self._stack.enter_async_context(running)
        self._url = re.search(r"http://[\d.]+:\d+", (await gateway.stdout.readline()).decode())[0]

    @asynccontextmanager
    async def _python(self, *arguments: str | Path) -> AsyncIterator[asyncio.subprocess.Process]:
        variables = {
            "PATH": os.defpath,
            "HOME": str(self._home),
            "PYTHONPATH": os.pathsep.join(filter(None, [self._sources, os.environ["PYTHONPATH"]])),
            "TALLYSTICK_GATEWAY_ADMIN_TOKEN": _ADMIN_TOKEN,
        }
        process = await asyncio.create_subprocess_exec(
            TODAY.python,
            *arguments,
            cwd=self._home,
            env=variables,
            stdin=PIPE,
            stdout=PIPE,
            limit=1 << 24,
        )
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                process.terminate()
            await process.wait()


@asynccontextmanager
async def _installed(sources: str = "") -> AsyncIterator[_Installation]:
    async with AsyncExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (home / "prices.csv").write_text("model,input,output\nm,1,4\n")
        (home / "requests.csv").write_text("id,prompt_tokens,completion_tokens\nunknown,10,2\n")
        installation = _Installation(home, sources, stack)
        await installation.start()
        yield installation


async def missing_facts(expected: Mapping[str, set[str]]) -> Results:
    """Runs the script with this checkout, and returns the expected facts that no longer hold."""
    missing = {}
    async with _installed() as today:
        for step in read_script():
            deadline = time.monotonic() + _PATIENCE_S
            while lost := expected[step.text] - await today.run(step):
                if missing or not step.eventually or time.monotonic() > deadline:
                    missing[step.text] = lost
                    break
                await asyncio.sleep(0.2)
    return missing


async def _released_results() -> Results:
    results = {}
    async with _installed(python_sources(RELEASES[LAST])) as release:
        for step in read_script():
            await asyncio.sleep(_SETTLE_S if step.eventually else 0)
            results[step.text] = await release.run(step)
    return results


def _without_implied(facts: set[str]) -> set[str]:
    """Leaves out the paths and the types of containers that follow from longer facts."""
    parents = {fact[: found.start()] for fact in facts for found in re.finditer(r"[.\[]", fact)}
    containers = {f"{path}:{kind}" for path in parents for kind in ("dict", "list")}
    return facts - containers - {fact.rpartition(":")[0] for fact in facts}


async def record() -> None:
    """Saves the facts on which two runs of the last release agree."""
    first, second = await _released_results(), await _released_results()
    agreed = {step: _without_implied(first[step] & second[step]) for step in first}
    recorded = {step: " ".join(sorted(facts)) for step, facts in agreed.items()}
    (RECORDINGS / f"{LAST}.json").write_text(json.dumps(recorded, indent=0) + "\n")


if __name__ == "__main__":
    asyncio.run(record())
