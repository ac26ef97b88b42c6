"""Runs the commands of the two-region walkthrough in docs/guides/cross-ledger.md."""

import re
import shlex
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from tests.cli.commands.command_line import run
from tests.cluster.user_directory import cluster_directory
from tests.manual import FENCE

from tallystick_bridge import limits
from tallystick_cluster.layout import CLUSTER_FILE, ClusterLayout, free_addresses
from tallystick_cluster.manage import stop_nodes

pytestmark = pytest.mark.extended

__all__ = ["cluster_directory", "run"]  # fixtures


@pytest.fixture
def page(repository_root) -> str:
    return (repository_root / "docs/guides/cross-ledger.md").read_text(encoding="utf-8")


def _stop(name: str) -> None:
    if Path(name, CLUSTER_FILE).exists():
        stop_nodes(ClusterLayout.open(Path(name)))


@pytest.mark.cluster
@pytest.mark.usefixtures("cluster_directory")
@pytest.mark.unforked
def test_two_region_walkthrough_runs_as_documented(run, page):
    blocks = FENCE.findall(page.replace("127.0.0.1:8090", *free_addresses(1)))
    Path("bridge.toml").write_text(*(text for kind, text in blocks if kind == "toml"))
    said, numbers = [], {}
    with ExitStack() as running:
        running.callback(_stop, "south")
        running.callback(_stop, "north")
        for line in "".join(text for kind, text in blocks if kind == "console").splitlines():
            typed = re.sub(r"T?HERE", lambda found: numbers[found[0]], line)
            words = shlex.split(typed, comments=True)[2:]
            if words == ["bridge", "run"]:
                command = [Path(sys.executable).with_name("tallystick"), *words]
                agent = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
                running.enter_context(agent)
                running.callback(agent.terminate)
                assert agent.stdout.readline().startswith("Serving 1 route at http://127.0.0.1:")
                continue
            if words[0] == "transfer":
                time.sleep(limits.POSITION_AGE_S)  # nobody types faster
            ran, until_s = run(*words), time.monotonic() + 30
            while words[1] == "show" and "909.955" not in ran.out and time.monotonic() < until_s:
                ran = run(*words)
            cause = line.partition("# refused: ")[2]
            assert (ran.exit_code != 0) == bool(cause), (line, ran.out, ran.err)
            assert cause in ran.err.lower(), (line, ran.err)
            for number, remote in re.findall(r"receipt in (\d+)(@north)?\.tlog-proof", ran.out):
                numbers.setdefault("THERE" if remote else "HERE", number)
            said.append((" ".join(words), ran.out))
    assert agent.returncode == 0

    def answer(beginning: str) -> str:
        return next(out for line, out in said if line.startswith(beginning))

    assert "100.05 USD" in answer("transfer")
    assert "paid once, end to end" in answer("verify").lower()
    assert "909.955 USD" in answer("account show")
    assert "100.05 USD" in answer("history swift.usd")
    assert "710.00 CNY" in answer("history swift.cny")
    assert "acme" not in answer("history swift.cny")
    assert "1000.00 CNY" in answer("limit list --principal swift")
    assert "0 in progress, 0 needing attention." in answer("bridge status")
    assert "2 payments between the ledgers: 2 arrived" in answer("audit")
