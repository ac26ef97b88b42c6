"""Three distant founders start a ledger with the deployment guide's commands, and Locust pays
through it while the preferred leader is killed and restarted.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from tests.cluster.nodes import until

from tallystick import Client, ConnectionFailed
from tallystick_cluster.layout import free_addresses
from tallystick_loadtests.distance.network import Network

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

ROOT = Path(__file__).parents[2]
GUIDE = re.sub(r"\\\n +", "", (ROOT / "docs/operations/deploy.md").read_text())
SECTION = GUIDE.partition("### Founders who")[2].partition("### Key backups")[0]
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

    def __init__(self, parent: Path, number: int) -> None:
        super().__init__()
        self.number, self.home = number, parent / f"founder-{number}"
        self.home.mkdir()
        self.node, self.profile = self.home / f"node-{number}", f"node-{number}-profile"
        self.address, self.peer = free_addresses(2)

    def documented(self, start: str) -> str:
        """Returns the guide's line with this start, for this founder's node."""
        (line,) = (each for each in SECTION.splitlines() if each.startswith(start))
        return re.sub("(node-|--raft-id )2", rf"\g<1>{self.number}", line)

    def start(self, line: str, log: str) -> subprocess.Popen:
        program, *words = shlex.split(line)
        variables = {x: y for x, y in os.environ.items() if not x.startswith("TALLYSTICK_")}
        with (self.home / log).open("w") as output:
            process = subprocess.Popen(
                [Path(sys.executable).with_name(program), *words],
                cwd=self.home,
                env=variables | {"HOME": str(self.home)},
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.callback(kill, process)
        return process

    def run(self, line: str) -> str:
        code = self.start(line, "command.log").wait(120)
        output = (self.home / "command.log").read_text()
        assert code == 0, output
        return output

    def start_node(self) -> subprocess.Popen:
        return self.start(self.documented("tallystick node run"), "node.log")


def kill(process: subprocess.Popen) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.fixture
def founders(tmp_path: Path) -> Iterator[list[Founder]]:
    """Founders whose nodes are installed, but have not started."""
    with Network(rtt_ms=ROUND_TRIPS_MS) as network, ExitStack() as stack:
        first, *others = everybody = [stack.enter_context(Founder(tmp_path, x)) for x in (1, 2, 3)]
        for each in others:
            each.run(each.documented("tallystick key new"))
            each.run(each.documented("tallystick node request"))
            shutil.copy(each.node / "request.json", first.home / f"request-{each.number}.json")
        prepare = first.documented("tallystick prepare")
        for each in everybody:
            host = f"{each.address}:{each.peer.rpartition(':')[2]}"
            prepare = prepare.replace(f"node{each.number}.example.org", host)
        prepared = first.run(prepare)
        for each in everybody:
            bundle = f"ledger/node-{each.number}.zip"
            shutil.move(first.home / bundle, each.home)
            fingerprint = prepared.partition(bundle)[2].split()[0]
            install = each.documented("tallystick node install").rpartition(" ")[0]
            assert "3; 2 must sign" in each.run(f"{install} {fingerprint}")
            settings = each.node / "node.toml"
            # The derived ports could belong to another test.
            text = re.sub("listen_(links|metrics) = .*", "", settings.read_text())
            text = text.replace("0.0.0.0", "127.0.0.1")
            settings.write_text(f"{each.documented('preferred_leader')}\n{text}")
            network.add_node(each.node)
        yield everybody


def test_no_payment_is_lost_and_leadership_returns(founders: list[Founder], record_property):
    first, second, third = founders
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
    assert "3 of 3 nodes respond" in third.run(third.documented("tallystick status"))
    # Each profile signs as its founder, and the founders exchange no address books.
    registered = second.run(f"tallystick principal new bank -p {second.profile}")
    second.run(f"tallystick unit new USD --issuer bank -p {second.profile}")
    third.run(f"tallystick principal new carol -p {third.profile}")
    opened = third.run(f"tallystick account open carol --unit USD -p {third.profile}")
    assert re.search("issuer is ([0-9a-f]{32})", opened)[1] in registered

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
