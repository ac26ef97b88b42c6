"""Upgrades three nodes from the last release to the current code while two programs keep paying.

One program (payer.py) uses the release's SDK, and the other the current one. Each node is restarted
with the current code on the same directory, the leader last. The operator then upgrades the rules
to the newest version, and a fourth node joins and becomes leader. Both programs must keep paying
after each step.

It prints the payments in each step and the longest wait for a response. It finds a fault if a
payment failed, is missing or is duplicated, if nodes differ, or if an earlier receipt no longer
verifies.
"""

import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from threading import Condition, Thread

from tests.campaign.acknowledgements import AcknowledgementLog, compare
from tests.campaign.run import settle
from tests.cluster.nodes import until
from tests.released import payer
from tests.released.programs import TODAY, Program

from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import node_states, start_node, stop_nodes, wait_ready
from tallystick_demo.log_replay import replay_nodes
from tallystick_ledger import rules

# Payments per program after each step.
PAYMENTS = 200
WAIT_S = 120.0


class Payer:
    """A running payer.py process.

    Attributes:
        name: The version whose SDK it uses.
        receipt: The file with its first receipt.
        paid: Acknowledged payments.
        failed: One line for each failed payment.
        longest_s: The longest time between two responses since `begin_step`.
    """

    def __init__(self, name: str, program: Program, cluster: Path) -> None:
        self.name = name
        self.receipt = cluster.parent / f"{name}.tlog-proof"
        self.paid = 0
        self.failed: list[str] = []
        self.longest_s = 0.0
        self._end: str | None = None
        self._latest_s = 0.0  # nothing yet
        self._heard = Condition()
        self._process = subprocess.Popen(
            [program.python, payer.__file__, cluster, self.receipt],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._listener = Thread(target=self._listen, daemon=True)
        self._listener.start()

    def _listen(self) -> None:
        for line in self._process.stdout:
            with self._heard:
                word, _, rest = line.strip().partition(" ")
                now_s = time.monotonic()
                if word == "paid":
                    self.longest_s = max(self.longest_s, now_s - (self._latest_s or now_s))
                    self._latest_s = now_s
                    self.paid += 1
                elif word == "end":
                    self._end = rest
                else:
                    self.failed.append(line.strip())
                self._heard.notify_all()

    def begin_step(self) -> None:
        """Resets the longest time between responses."""
        self.longest_s = 0.0

    def more(self, count: int) -> None:
        """Waits until the given number of further payments are acknowledged."""
        with self._heard:
            wanted = self.paid + count
            is_there = self._heard.wait_for(lambda: self.paid >= wanted, WAIT_S)
        assert is_there, f"{self.name}: {self.paid} of {wanted} payments; {self.failed[-3:]}"

    def finish(self) -> list[str]:
        """Tells the payer to stop and check the ledger, and returns any problems."""
        self._process.stdin.close()
        self._listener.join(WAIT_S)
        assert self._process.wait(WAIT_S) == 0, f"{self.name} has failed"
        return [f"{self.name}: {fault}" for fault in (*self.failed, *json.loads(self._end))]

    def put_away(self) -> None:
        """Ends the process unconditionally."""
        self._process.kill()
        self._process.wait()


@dataclass
class Upgrade:
    """A cluster that is being upgraded from a release to the current code.

    Attributes:
        release: The program that the nodes run at first.
        directory: The cluster's directory.
        payers: The programs that pay during the upgrade.
    """

    release: Program
    directory: Path
    payers: list[Payer]

    @property
    def layout(self) -> ClusterLayout:
        """The cluster's current layout."""
        return ClusterLayout.open(self.directory)

    @contextmanager
    def step(self, what: str) -> Iterator[None]:
        """Runs an action on the cluster, then checks that both programs keep paying."""
        before, began_s = [each.paid for each in self.payers], time.monotonic()
        for each in self.payers:
            each.begin_step()
        yield
        for each in self.payers:
            each.more(PAYMENTS)
        figures = [
            f"{each.name} {each.paid - count:,} paid, longest silence {each.longest_s:.1f} s"
            for each, count in zip(self.payers, before, strict=True)
        ]
        print(f"{what:36} {time.monotonic() - began_s:5.0f} s  {'; '.join(figures)}", flush=True)

    def replace_code(self) -> None:
        """Restarts each node with the current code, the leader last.

        Leadership is transferred before the last restart, so each version leads the other for a
        while.
        """
        leader = wait_ready(self.layout)
        for node in self.layout.nodes:
            if node.raft_id != leader:
                self._replace(node.raft_id)
        with self.step(f"node {leader} follows today's code"):
            stop_nodes(self.layout, [leader])
            self.release.run("cluster", "start", "--node", leader, "--dir", self.directory)
            self._caught_up(leader)
        self._replace(leader)

    def _replace(self, raft_id: int) -> None:
        with self.step(f"node {raft_id} gets today's code"):
            stop_nodes(self.layout, [raft_id])
            start_node(self.layout, raft_id)
            self._caught_up(raft_id)

    def put_away(self) -> None:
        """Ends the payer processes."""
        for each in self.payers:
            each.put_away()

    def _caught_up(self, raft_id: int) -> None:
        """Waits until a node has everything that was committed when it restarted."""
        wait_ready(self.layout, WAIT_S)
        statuses = {each.raft_id: each.status for each in node_states(self.layout)}
        committed = max(each.commit_index for each in statuses.values() if each is not None)

        def has_all() -> bool:
            states = {each.raft_id: each.status for each in node_states(self.layout)}
            return states[raft_id] is not None and states[raft_id].applied_index >= committed

        until(has_all, f"node {raft_id} catches up", WAIT_S)

    def change_rules(self) -> None:
        """Upgrades the rules to the newest version with one command."""
        with self.step(f"the rules become version {rules.NEWEST}"):
            shown = TODAY.run("rules", "upgrade", "--json", "--profile", self.directory)
            assert json.loads(shown)["version"] == rules.NEWEST

    def join(self) -> None:
        """Adds a node and makes it the leader."""
        with self.step("a fourth node joins"):
            TODAY.run("cluster", "add", "--dir", self.directory)
        newest = self.layout.nodes[-1].raft_id
        with self.step(f"node {newest} leads"):
            while (leader := wait_ready(self.layout, WAIT_S)) != newest:
                stop_nodes(self.layout, [leader])
                start_node(self.layout, leader)
                self._caught_up(leader)


def play(release: Program, directory: Path) -> list[str]:
    """Upgrades a cluster in a directory and returns any problems found at the end."""
    cluster = directory / "cluster"
    with ExitStack() as stack:
        release.run("cluster", "up", "--dir", cluster)
        stack.callback(lambda: stop_nodes(ClusterLayout.open(cluster)))
        payers = [Payer("old", release, cluster), Payer("today's", TODAY, cluster)]
        upgrade = Upgrade(release, cluster, payers)
        stack.callback(upgrade.put_away)
        with upgrade.step("three nodes of the release"):
            pass
        upgrade.replace_code()
        upgrade.change_rules()
        upgrade.join()
        payers.append(Payer("old, begun late", release, cluster))
        payers[-1].more(PAYMENTS)
        faults = [fault for each in payers for fault in each.finish()]
        for program in (release, TODAY):
            for each in payers:
                program.run("verify", each.receipt, "--genesis", cluster / "genesis.bin")
        digest = settle(upgrade.layout)
        stop_nodes(upgrade.layout)
        holdings = replay_nodes(upgrade.layout)
    return faults + compare(holdings, AcknowledgementLog(), digest)
