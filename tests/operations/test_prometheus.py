"""A real Prometheus scrapes a loaded cluster and gateway, with the shipped rules and dashboard.

The only change to the rules is that every `for` is six seconds. They are evaluated every two
seconds, and no threshold is scaled. Each node has a file system of 256 MiB, of which the test fills
one. For the old backup, it sets the time that the stopped nodes have saved back by 27 hours.
"""

import asyncio
import json
import os
import re
import shutil
import subprocess
import time
import urllib.parse
import urllib.request
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from tests.client.whole_command import tallystick
from tests.cluster.nodes import Nodes, nodes_in, until

from tallystick import AsyncClient
from tallystick_cluster.layout import free_addresses
from tallystick_cluster.manage import stop_nodes
from tallystick_gateway import demo_model
from tallystick_loadtests.gateway import first_token_s, running_gateway, set_up
from tallystick_node.clients.health import LAST_BACKUP_FILE

pytestmark = [pytest.mark.operations, pytest.mark.cluster, pytest.mark.extended]

DEPLOY = Path(__file__).parents[2] / "deploy"
DISK_MIB = 256
# Enough scrapes for any rule to pass its `for` twice.
HEALTHY_SCRAPES = 7


class Prometheus:
    def __init__(self, address: str) -> None:
        self._address = address

    def get(self, path: str) -> Any:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self._address}/api/v1/{path}", timeout=30) as response:
            return json.load(response)["data"]

    def query(self, expression: str) -> list[dict[str, Any]]:
        return self.get(f"query?{urllib.parse.urlencode({'query': expression})}")["result"]

    def has_scraped(self, count: int) -> bool:
        with suppress(OSError):  # it is still starting
            return len(self.query(f"sum_over_time(up[10m]) >= {count}")) == 4
        return False

    def firing(self) -> set[tuple[str, str]]:
        """Returns the name and instance of each alert that is firing."""
        alerts = (each["metric"] for each in self.query('ALERTS{alertstate="firing"}'))
        return {
            (it["alertname"].removeprefix("Tallystick"), it.get("instance", "")) for it in alerts
        }


@contextmanager
def _prometheus(directory: Path, nodes: list[str], gateway: str) -> Iterator[Prometheus]:
    program = shutil.which("prometheus")
    assert program, "prometheus is not installed"
    rules = (DEPLOY / "prometheus/alerts.yml").read_text()
    (directory / "alerts.yml").write_text(re.sub(r"(?m)^( +for:) \w+$", r"\1 6s", rules))
    jobs = {"tallystick-node": nodes, "tallystick-gateway": [gateway]}
    settings = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
        "rule_files": ["alerts.yml"],
        "scrape_configs": [
            {"job_name": job, "static_configs": [{"targets": targets}]}
            for job, targets in jobs.items()
        ],
    }
    (directory / "prometheus.yml").write_text(json.dumps(settings))
    (address,) = free_addresses(1)
    command = [program, "--config.file=prometheus.yml", "--storage.tsdb.path=series"]
    command += [f"--web.listen-address={address}", "--log.level=warn"]
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            yield Prometheus(address)
        finally:
            process.kill()


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    """Three running nodes with an archive, each on a small file system of its own."""
    with ExitStack() as mounts, nodes_in(tmp_path) as made:
        for home in map(made.directory, made.raft_ids):
            before = home.rename(home.with_suffix(".before"))
            home.mkdir()
            subprocess.run(
                ["mount", "-t", "tmpfs", f"-osize={DISK_MIB}m", "none", home], check=True
            )
            mounts.callback(subprocess.run, ["umount", home], check=True)
            shutil.copytree(before, home, dirs_exist_ok=True)
        made.start()
        made.ready()
        home = made.layout.directory
        tallystick("key", "add", "auditor", "--scope", "audit", "-p", home)
        tallystick("backup", tmp_path / "backup", "-k", "auditor", "-p", home)
        monkeypatch.setenv("TALLYSTICK_ARCHIVE__URL", str(tmp_path / "backup"))
        stop_nodes(made.layout)
        made.start()
        made.ready()
        yield made


@asynccontextmanager
async def _load(home: Path, metrics: str) -> AsyncIterator[None]:
    """Runs a gateway, and keeps making paid calls and transfers."""
    (model,) = free_addresses(1)
    paid = await asyncio.to_thread(set_up, home, model)
    settings = home / "gateway/gateway.toml"
    settings.write_text(f'metrics = "{metrics}"\n{settings.read_text()}')
    has_ended = False

    async def call(url: str) -> None:
        while not has_ended:
            await first_token_s(session, url, paid.api_key)

    async def pay() -> None:
        while not has_ended:
            await client.payments.transfer(*paid.accounts, 1)

    async with (
        demo_model.running(model),
        aiohttp.ClientSession() as session,
        AsyncClient.from_profile(home, key=paid.payer) as client,
    ):
        with running_gateway(home) as url:
            users = asyncio.gather(call(url), call(url), pay())
            try:
                yield
                async with session.get(f"{url.removesuffix('/v1')}/ready") as response:
                    assert response.status == 200
            finally:
                has_ended = True
                await users


def _check_healthy(prometheus: Prometheus) -> None:
    until(lambda: prometheus.has_scraped(HEALTHY_SCRAPES), "scrapes", 120)
    dashboard = json.loads((DEPLOY / "grafana/tallystick.json").read_text())
    queries = [each["expr"] for panel in dashboard["panels"] for each in panel.get("targets", ())]
    assert len(queries) > 20
    for query in queries:
        text = query.replace("$ledger", "tallystick-node").replace("$__rate_interval", "1m")
        assert any(each["value"][1] != "NaN" for each in prometheus.query(text)), query
    _, ledgers = dashboard["templating"]["list"]
    metric, label = re.fullmatch(r"label_values\((\w+), (\w+)\)", ledgers["query"]).groups()
    assert prometheus.get(f"label/{label}/values?match[]={metric}") == ["tallystick-node"]

    rules = [rule for group in prometheus.get("rules")["groups"] for rule in group["rules"]]
    assert {rule["health"] for rule in rules} == {"ok"}
    used = {
        name for rule in rules for name in re.findall(r"tallystick_(?!bridge)\w+", rule["query"])
    }
    used.remove("tallystick_gateway_count_ratio")  # needs a tokenizer: see tests/real/test_hub.py
    assert used <= set(prometheus.get("label/__name__/values"))
    assert prometheus.query("sum(increase(tallystick_gateway_tokens_total[1m])) > 0")
    # Any steady load would fill these small disks within days.
    unexpected = 'ALERTS{alertstate="firing", alertname!="TallystickDiskFilling"}'
    assert prometheus.query(f"last_over_time({unexpected}[10m])") == []


def _check_faults(prometheus: Prometheus, nodes: Nodes, back_up: tuple[object, ...]) -> None:
    def firing_are(*expected: tuple[str, str]) -> None:
        def others() -> set[tuple[str, str]]:
            return {each for each in prometheus.firing() if each[0] not in side_effects}

        try:
            until(lambda: others() == set(expected), f"only {expected} fire")
        except AssertionError as error:
            error.add_note(f"firing: {others()}")
            raise

    # The gateway has stopped, and a node that is alone for long enough raises an alarm.
    side_effects = {"GatewayDown", "Alarm", "DiskFilling"}
    first, second, third = (each.metrics for each in nodes.layout.nodes)
    filler = nodes.directory(1) / "filler"
    with filler.open("wb") as file:
        free_bytes = shutil.disk_usage(filler).free
        os.posix_fallocate(file.fileno(), 0, free_bytes - (DISK_MIB << 20) // 4)
    nodes.stop(3)
    firing_are(("DiskNearlyFull", first), ("NodeDown", third))
    said = tallystick("status", "--check", "-p", nodes.layout.directory, exit_code=1)
    assert "Node 1 has a nearly full disk" in said
    assert "yes: 2 of 3 voters" in said

    filler.unlink()
    nodes.kill(2)
    firing_are(
        ("QuorumLost", ""), ("NodeNotReady", first), ("NodeDown", second), ("NodeDown", third)
    )

    nodes.kill(1)
    for home in map(nodes.directory, nodes.raft_ids):
        (home / LAST_BACKUP_FILE).write_text(str(int(time.time()) - 27 * 3_600))
    nodes.start()
    firing_are(("BackupOld", ""), ("ArchiveWriterDown", ""))
    tallystick(*back_up)
    firing_are()
    assert "GatewayDown" in dict(prometheus.firing())


async def test_the_dashboard_has_data_and_alerts_fire_only_for_faults(
    nodes: Nodes, tmp_path: Path
) -> None:
    home, (gateway,) = nodes.layout.directory, free_addresses(1)
    back_up = ("backup", tmp_path / "backup", "-k", "auditor", "-p", home)
    with ExitStack() as stack:
        async with _load(home, gateway):
            targets = [each.metrics for each in nodes.layout.nodes]
            prometheus = stack.enter_context(_prometheus(tmp_path, targets, gateway))
            await asyncio.to_thread(_check_healthy, prometheus)
        await asyncio.to_thread(_check_faults, prometheus, nodes, back_up)
