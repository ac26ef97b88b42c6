"""Three distant founders follow "Run a ledger with other providers", and Locust pays through their
ledger while the preferred leader is killed and restarted.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from tests.cluster.nodes import until
from tests.manual import DOCS

from tallystick import Client, ConnectionFailed
from tallystick_cluster.layout import free_addresses
from tallystick_loadtests.distance.network import Network

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

ROOT = Path(__file__).parents[2]
TUTORIAL = (DOCS / "guides/shared-ledger.md").read_text().replace("\\\n", "")
SET_UP, PAYMENT = TUTORIAL.split("## Make a payment")
(PREFERENCE,) = re.findall("preferred_leader = .*", (DOCS / "operations/deploy.md").read_text())
ROUND_TRIPS_MS = {(1, 2): 30, (1, 3): 150, (2, 3): 180}
# A second locustfile, which ends the run once the file `stop` exists.
STOP_ON_REQUEST = """
import os, locust

@locust.events.init.add_listener
def stop_on_request(environment, **_):
    tick = environment.shape_class.tick
    environment.shape_class.tick = lambda: None if os.path.exists("stop") else tick()
"""


class Founder(ExitStack):
    """A founder's host, with its own directory and HOME."""

    def __init__(self, home: Path, number: int) -> None:
        super().__init__()
        self.number, self.home = number, home
        home.mkdir()
        self.node, self.profile = home / f"node-{number}", f"node-{number}-profile"
        self.address, self.peer = free_addresses(2)
        self.variables = {x: y for x, y in os.environ.items() if not x.startswith("TALLYSTICK_")}
        self.variables["HOME"] = str(home)
        self.variables["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self.node_command = ""

    def start(self, line: str, log: str) -> subprocess.Popen:
        with (self.home / log).open("w") as output:
            shell = ["bash", "-c", f"exec {line}"]
            process = subprocess.Popen(
                shell,
                cwd=self.home,
                env=self.variables,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.callback(kill, process)
        return process

    def run(self, line: str) -> str:
        if exported := re.fullmatch(r"export (\w+)=(\S+)", line):
            self.variables[exported[1]] = exported[2]
            return ""
        code = self.start(line, "command.log").wait(120)
        output = (self.home / "command.log").read_text()
        assert code == 0, output
        return output

    def start_node(self) -> subprocess.Popen:
        return self.start(self.node_command, "node.out")


def commands(text: str, founders: list[Founder]) -> list[tuple[Founder, str]]:
    """Returns each of the tutorial's commands, on free ports, with the founder who types it."""
    for each in founders:
        host = f"{each.address}:{each.peer.rpartition(':')[2]}"
        text = text.replace(f"127.0.0.1:740{each.number}:750{each.number}", host)
    by_prompt = {each.home.name: each for each in founders}
    return [(by_prompt[name], line) for name, line in re.findall(r"(?m)^(\w)\$ (.*)", text)]


def kill(process: subprocess.Popen) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.fixture
def founders(tmp_path: Path) -> Iterator[list[Founder]]:
    """Founders whose nodes are installed, but have not started."""
    with Network(rtt_ms=ROUND_TRIPS_MS) as network, ExitStack() as stack:
        everybody = [
            stack.enter_context(Founder(tmp_path / name, number))
            for number, name in enumerate("abc", start=1)
        ]
        output = ""
        for founder, line in commands(SET_UP, everybody):
            if line.endswith("&"):
                founder.node_command = line.removesuffix("&")
            elif "FINGERPRINT" in line:
                fingerprint = output.partition(f"ledger/node-{founder.number}.zip")[2].split()[0]
                assert "3; 2 must sign" in founder.run(line.replace("FINGERPRINT", fingerprint))
            else:
                output += founder.run(line)
        for each in everybody:
            settings = each.node / "node.toml"
            # The derived ports could belong to another test.
            text = re.sub("listen_(links|metrics) = .*", "", settings.read_text())
            text = text.replace("0.0.0.0", "127.0.0.1")
            settings.write_text(f"{PREFERENCE}\n{text}")
            network.add_node(each.node)
        yield everybody


def test_no_payment_is_lost_and_leadership_returns(founders: list[Founder], record_property):
    first, second, _ = founders
    preferred, *_ = [each.start_node() for each in founders]
    client = second.enter_context(Client.from_profile(second.home / second.profile))

    def leader() -> int | None:
        with suppress(ConnectionFailed):
            return client.status(second.address).leader_raft_id
        return None

    def wait_for_records(count: int) -> None:
        goal = client.status(second.address).next_sequence + count
        until(lambda: client.status(second.address).next_sequence > goal, "payments")

    until(lambda: leader() == 1, "the preferred leader")
    said = {line: founder.run(line) for founder, line in commands(PAYMENT, founders)}
    assert "3 of 3 nodes respond" in said["tallystick status"]
    # The unit is found on the ledger, without an address book.
    issuer = re.search("issuer is ([0-9a-f]{32})", said["tallystick account open lab-c --unit USD"])
    assert issuer[1] in said["tallystick principal new lab-b"]
    assert "12.50 USD" in said["tallystick account show lab-c.usd"]

    (first.home / "stopping.py").write_text(STOP_ON_REQUEST)
    files = shlex.quote(f"{ROOT}/loadtests/locustfile.py,stopping.py")
    options = "-u 16 -r 16 --singles 2000 --bulks 0 --bulk-users 0 --only-summary TransferUser"
    locust = first.start(f"locust -f {files} --headless -H ledger {options}", "locust.log")
    log = first.home / "locust.log"
    until(lambda: "All users spawned" in log.read_text(), "Locust's users")
    wait_for_records(300)
    kill(preferred)
    until(lambda: leader() in {2, 3}, "another leader")
    wait_for_records(300)
    restarted_at = time.monotonic()
    first.start_node()
    until(lambda: leader() == 1, "the return of leadership")
    record_property("leadership_returned_s", time.monotonic() - restarted_at)
    wait_for_records(300)
    (first.home / "stop").touch()
    assert locust.wait(120) == 0, log.read_text()
    assert "all 160 balances match" in log.read_text()
