"""Compose on Podman follows the manual: a paid call, a stop, a rolling upgrade and a restore."""

import asyncio
import json
import re
import shlex
import ssl
from decimal import Decimal
from pathlib import Path

import httpx
import pytest
from tests.apps.gateway.fake_model import FakeModel
from tests.cluster.nodes import until, until_async
from tests.containers.podman import Machine, running
from tests.manual import FENCE, prompted_commands, section
from tests.operations.model_server import model_server
from tests.operations.network import ROUTER, Network, run

pytestmark = [pytest.mark.containers, pytest.mark.extended, pytest.mark.timeout(1_200)]

PAGE = section("operations/containers.md", "Docker Compose")
# The image is already built, and so is the one to upgrade to.
SET_UP, CALL, UPGRADE, STOP, SAVE_SURVIVOR, RESTORE = (
    [line for line in text.replace("\\\n", "").splitlines() if line != "docker compose build admin"]
    for language, text in FENCE.findall(PAGE)
    if language == "sh"
)
ALIAS = SET_UP[-1]
ADMIN_TOKEN = "t" * 32
VARIABLES = ("GATEWAY_WORKERS=2", f"TALLYSTICK_GATEWAY_ADMIN_TOKEN={ADMIN_TOKEN}")
PROFILES = re.findall(r"COMPOSE_PROFILES=[\w,]+", PAGE)[-1]
COST = Decimal("0.00000405")  # 7 input and 5 output tokens


def workflow_command(repository_root: Path, program: str) -> list[str]:
    """Returns the command of the workflow's `containers` job that runs a program."""
    workflow = (repository_root / ".github/workflows/ci.yml").read_text()
    (line,) = re.findall(rf"(?m)^ +{program} .+", workflow.partition("\n  containers:")[2])
    return shlex.split(line)


def test_the_workflow_runs_the_commands_that_are_tested_here(repository_root: Path) -> None:
    script = run(*workflow_command(repository_root, "sed"), cwd=repository_root / "deploy")
    assert script.replace("\\\n", "").splitlines() == prompted_commands(PAGE)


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


class Operator:
    def __init__(self, machine: Machine) -> None:
        self.machine, self.api_key, self.paid_calls = machine, "", 0

    async def type(self, *lines: str) -> str:
        return await asyncio.to_thread(self.machine.type, ALIAS, *lines, API_KEY=self.api_key)

    async def call(self) -> None:
        """Makes the manual's call, and checks that it has a receipt and the exact cost."""
        output = await self.type("{", *CALL, "} | tee stream.txt")
        assert output.endswith("data: [DONE]\n\n"), output
        charge = json.loads(re.findall(r"(?m)^data: ({.+)", output)[-1])["tallystick"]
        assert charge["receipt"], charge
        assert charge["cost"] == f"{COST} USD"
        self.paid_calls += 1

    async def containers(self) -> dict[str, dict]:
        """Returns the running containers, by service."""
        lines = (await self.type("docker compose --profile '*' ps --format json")).splitlines()
        return {each["Service"]: each for each in map(json.loads, lines)}

    async def address(self, service: str) -> str:
        template = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        command = f"docker inspect --format '{template}' $(docker compose ps --quiet {service})"
        return (await self.type(command)).strip()

    async def await_log(self, service: str, pattern: str) -> str:
        def found() -> list[str]:
            return re.findall(pattern, self.machine.type(f"docker compose logs {service} 2>&1"))

        return (await asyncio.to_thread(until, found, f"{pattern} from {service}", poll_s=1))[-1]

    def check_balance(self) -> None:
        """Reads the balance as a customer outside the containers, through the published ports."""
        ledger, network = self.machine.deploy / "data/ledger", self.machine.network
        book = json.loads((ledger / "tallystick-book.json").read_text())
        options = ("--profile", ledger / "client", "-k", ledger / "keys/acme.key", "--json")
        command = ("tallystick", "account", "show", book["accounts"]["acme.usd"]["id"], *options)
        shown = run(*network.on(ROUTER), *command, env=network.environment)
        assert str(int((50 - self.paid_calls * COST) * 10**9)) in re.findall(r"\d+", shown)


async def check_consoles_and_monitoring(operator: Operator, output: str) -> None:
    data, network = operator.machine.deploy / "data", operator.machine.network
    (link,) = re.findall(r"https://localhost/console/link#\w+", output)
    trust = ssl.create_default_context(cafile=data / "proxy.pem")
    assert await log_in(link, trust) == "/console/overview"
    link = await operator.await_log("audit-console", r"http://127.0.0.1:8090/console/link#\w+")
    assert await log_in(link) == "/console/money"

    assert not (data / "gateway/secret").exists()
    url = f"http://{await operator.address('gateway')}:8080/admin/v1/keys/acme"
    async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
        response = await http.get(url, headers={"Authorization": f"Bearer {ADMIN_TOKEN}"})
    assert response.json()["name"] == "acme"

    jobs = ["tallystick-gateway", *["tallystick-node"] * 3]
    await until_async(lambda: scraped(network) == jobs, "Prometheus to scrape every service")
    assert "TallystickQuorumLost" in network.get("http://127.0.0.1:9090/api/v1/rules")


async def stop_during_a_stream(operator: Operator, model: FakeModel) -> None:
    ready = f"http://{await operator.address('gateway')}:8080/ready/gateway"
    (stream := operator.machine.deploy / "stream.txt").write_text("")
    model.goes_on.clear()
    async with asyncio.TaskGroup() as group:
        group.create_task(operator.call())
        await until_async(lambda: '"content"' in stream.read_text(), "the proxy to pass text on")
        group.create_task(operator.type(*STOP))
        await until_async(lambda: not operator.machine.network.get(ready), "the gateway to stop")
        await asyncio.sleep(5)  # for nodes that wrongly stop at the same time
        model.goes_on.set()
    assert not await operator.containers()


async def upgrade(operator: Operator) -> None:
    """Checks which containers each command replaces, and that calls go on meanwhile."""
    before, replaced = await operator.containers(), []
    for line in UPGRADE:
        command = asyncio.create_task(operator.type(line))
        while "node-" in line and not command.done():
            await operator.call()
        await command
        after = await operator.containers()
        if names := {name for name in before if after[name]["ID"] != before[name]["ID"]}:
            assert all(after[name]["Image"].endswith("tallystick:new") for name in names)
            replaced.append(names)
        before = after
    assert replaced == [{"node-1"}, {"node-2"}, {"node-3"}, {"gateway", "backup", "audit-console"}]


async def restore(operator: Operator) -> None:
    """Loses two nodes. Only the third has the last call, and the archive has all the others."""
    await operator.type("docker compose stop backup")
    await operator.call()
    await operator.type(*STOP, "rm -r data/node-1/node data/node-2/node")
    print(await operator.type(*SAVE_SURVIVOR, *RESTORE))
    operator.check_balance()
    await operator.call()
    operator.check_balance()
    print(await operator.await_log("backup", r"Complete up to record.*"))


@pytest.fixture
def operator(tmp_path):
    with running(tmp_path) as machine:
        yield Operator(machine)
        print(machine.type("docker compose --profile '*' logs --tail 40 2>&1"))


async def test_the_manual_leads_to_paid_calls_a_stop_an_upgrade_and_a_restore(
    operator, repository_root
):
    settings = (f"echo {each} >> .env" for each in VARIABLES)
    # As in the workflow's `containers` job, all services get healthy without a model server.
    output = await operator.type(*SET_UP, *settings, *prompted_commands(PAGE))
    await operator.type(f"echo {PROFILES} >> .env")
    await operator.type(shlex.join(workflow_command(repository_root, "curl")))
    (operator.api_key,) = re.findall(r"sk-tally-\S+", output)
    async with model_server(FakeModel(stops_at=2)) as model:
        model.goes_on.set()
        await operator.call()
        operator.check_balance()
        await check_consoles_and_monitoring(operator, output)

        await stop_during_a_stream(operator, model)
        await operator.type("docker compose up --detach --wait")
        operator.check_balance()

        await upgrade(operator)
        await operator.call()
        operator.check_balance()

        await restore(operator)
    assert len(model.asked) == operator.paid_calls
