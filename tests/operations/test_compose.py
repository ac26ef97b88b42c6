"""The manual's commands and the Compose file's services lead to a paid, streamed call over TLS."""

import asyncio
import json
import re
import shlex
import ssl
from contextlib import AsyncExitStack
from pathlib import Path

import httpx
import pytest
from tests.apps.gateway.fake_model import FakeModel
from tests.cluster.nodes import until, until_async
from tests.manual import prompted_commands, section
from tests.operations.compose import Compose
from tests.operations.model_server import model_server
from tests.operations.network import ROUTER, Network, run

pytestmark = [pytest.mark.operations, pytest.mark.extended]

ADMIN_TOKEN = "t" * 32
VARIABLES = {
    "GATEWAY_WORKERS": "2",
    "TALLYSTICK_GATEWAY_SECRET": "s" * 32,
    "TALLYSTICK_GATEWAY_ADMIN_TOKEN": ADMIN_TOKEN,
}


def follow_manual(compose: Compose, page: str) -> str:
    """Runs the commands that the page shows after a prompt, and returns their output."""
    output = ""
    for line in prompted_commands(page):
        match shlex.split(line):
            case ["tallystick", *arguments]:
                output += compose.run("admin", *arguments)
            case ["docker", "compose", "up", *rest]:
                compose.up(*(word for word in rest if not word.startswith("--")))
            case ["cp", *_] as command:
                run(*command, cwd=compose.directory)
            case _:
                pytest.fail(f"unknown command: {line}")
    return output


def workflow_command(repository_root: Path, program: str) -> list[str]:
    """Returns the command of the workflow's `containers` job that runs a program."""
    workflow = (repository_root / ".github/workflows/ci.yml").read_text()
    (line,) = re.findall(rf"(?m)^ +{program} .+", workflow.partition("\n  containers:")[2])
    return shlex.split(line)


def test_the_workflow_runs_the_commands_that_are_tested_here(repository_root: Path) -> None:
    script = run(*workflow_command(repository_root, "sed"), cwd=repository_root / "deploy")
    tested = prompted_commands(section("operations/containers.md", "Docker Compose"))
    assert script.replace("\\\n", "").splitlines() == tested


async def streamed_call(model: FakeModel, api_key: str, authority: Path) -> list[dict]:
    """Returns a call's events. The call never ends if the proxy holds back the first text."""
    body = {"model": "m-small", "stream": True, "messages": [{"role": "user", "content": "Hi!"}]}
    trust, events = ssl.create_default_context(cafile=authority), []
    headers = {"Authorization": f"Bearer {api_key}"}
    async with (
        asyncio.timeout(60),
        httpx.AsyncClient(verify=trust, trust_env=False, headers=headers, timeout=60) as http,
        http.stream("POST", "https://localhost/v1/chat/completions", json=body) as response,
    ):
        assert response.status_code == 200, await response.aread()
        async for line in response.aiter_lines():
            if line.startswith("data: {"):
                events.append(json.loads(line.removeprefix("data: ")))
                if any(each["delta"].get("content") for each in events[-1]["choices"]):
                    model.goes_on.set()
    return events


async def log_in(link: str, trust: ssl.SSLContext | bool = True) -> str:
    """Opens a console's login link as a browser does, and returns the path of the first page."""
    url, _, secret = link.partition("#")
    headers = {"Origin": url.partition("/console")[0]}
    options = {"trust_env": False, "timeout": 60, "follow_redirects": True}
    async with httpx.AsyncClient(verify=trust, headers=headers, **options) as http:
        (await http.get(url)).raise_for_status()
        page = (
            await http.post(url.replace("/link", "/login"), data={"secret": secret})
        ).raise_for_status()
        assert http.cookies
    return page.url.path


def scraped(network: Network) -> list[str]:
    text = network.get("http://127.0.0.1:9090/api/v1/targets")
    targets = json.loads(text)["data"]["activeTargets"] if text else []
    return sorted(each["labels"]["job"] for each in targets if each["health"] == "up")


async def test_compose_stack_serves_a_paid_stream_through_the_proxy(
    repository_root: Path, tmp_path: Path
) -> None:
    page = section("operations/containers.md", "Docker Compose")
    async with AsyncExitStack() as stack:
        network = stack.enter_context(Network(tmp_path))
        compose = Compose(network, repository_root, tmp_path / "deploy", **VARIABLES)
        stack.enter_context(network.inside(ROUTER))
        # As in the workflow's `containers` job, all services get healthy without a model server.
        output = await asyncio.to_thread(follow_manual, compose, page)
        await until_async(lambda: network.get("https://localhost/ready/gateway"), "the proxy")
        probe = workflow_command(repository_root, "curl")
        run(*network.on(ROUTER), *probe, env=network.environment)
        model = await stack.enter_async_context(model_server(FakeModel(stops_at=2)))
        (api_key,) = re.findall(r"sk-tally-\S+", output)
        (in_volume,) = re.findall(r"proxy:/data/(\S+)", page)
        authority = compose.directory / "certificates" / in_volume
        events = await streamed_call(model, api_key, authority)
        assert events[-1]["tallystick"]["cost"] == "0.00000405 USD"  # 7 input, 5 output tokens

        (link,) = re.findall(r"https://localhost/console/link#\w+", output)
        assert (
            await log_in(link, ssl.create_default_context(cafile=authority)) == "/console/overview"
        )
        log, pattern = tmp_path / "audit-console.log", r"http://127.0.0.1:8090/console/link#\w+"
        await until_async(lambda: re.search(pattern, log.read_text()), "the auditor's link")
        assert await log_in(re.findall(pattern, log.read_text())[0]) == "/console/money"

        assert not (compose.directory / "data/gateway/secret").exists()
        url = f"http://{network.addresses['gateway']}:8080/admin/v1/keys/acme"
        async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
            response = await http.get(url, headers={"Authorization": f"Bearer {ADMIN_TOKEN}"})
        assert response.json()["name"] == "acme"

        # The customer checks the charge from outside, through the mapped ports.
        ledger = compose.directory / "data/ledger"
        book = json.loads((ledger / "tallystick-book.json").read_text())
        options = ("--profile", ledger / "client", "-k", ledger / "keys/acme.key", "--json")
        command = ("tallystick", "account", "show", book["accounts"]["acme.usd"]["id"], *options)
        assert "49999995950" in run(*network.on(ROUTER), *command, env=network.environment)

        log = tmp_path / "backup.log"
        await until_async(lambda: "Complete up to record" in log.read_text(), "the backup")
        await asyncio.to_thread(compose.run, "admin", "restore", "backup/archive")

        jobs = ["tallystick-gateway", *["tallystick-node"] * 3]
        until(lambda: scraped(network) == jobs, "Prometheus to scrape every service")
        assert "TallystickQuorumLost" in network.get("http://127.0.0.1:9090/api/v1/rules")
