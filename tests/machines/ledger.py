"""A ledger whose nodes are installed on machines with the manual's commands."""

import os
import shlex
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.cluster.nodes import until
from tests.machines.image import Image
from tests.machines.machine import SLOW_S, Machine, boot
from tests.manual import DOCS, FENCE
from tests.operations.network import Network, run

from tallystick import Client, NodeStatus, TallystickError

USER = "provider"
_NODE_OPTIONS = "/etc/systemd/system/tallystick-node.service.d"


def manual_commands(heading: str) -> list[str]:
    """Returns the first commands under a third-level heading of deploy.md."""
    text = (DOCS / "operations/deploy.md").read_text().partition(f"\n### {heading}\n")[2]
    return FENCE.search(text)[2].replace("\\\n", "").splitlines()


def on_each(machines: Iterable[Machine], work: Callable[[Machine], object]) -> None:
    with ThreadPoolExecutor() as threads:
        list(threads.map(work, machines))


class Ledger(ExitStack):
    """The operator's machine is the router. `machines` has each node's machine, by Raft ID.

    The node `leaving` is being removed, so nothing waits for it.
    """

    def __init__(self, network: Network, image: Image, directory: Path) -> None:
        super().__init__()
        self.directory, self.profile = directory, directory / "ledger"
        self.machines: dict[int, Machine] = {}
        self.leaving: int | None = None
        self._network, self._image = network, image
        self._node_variables: tuple[str, ...] = ()

    def new_machine(self, cores: int = 1) -> Machine:
        return self.enter_context(Machine(self._network, self._image, self.directory, cores))

    def start(self, *node_variables: str, cores: tuple[int, int, int] = (1, 1, 1)) -> None:
        """Starts three nodes with these `NAME=VALUE` settings, and funds `acme`."""
        self._node_variables = node_variables
        self.machines = dict(enumerate(map(self.new_machine, cores), 1))
        boot(*self.machines.values())
        self.command("prepare ledger", *(f"--host={x.address}" for x in self.machines.values()))
        on_each(self.machines.values(), self._install_bundle)
        self.operator = self.client("operator")
        self.await_nodes()
        self.leader()
        self.command("principal new bank acme shop")
        self.command("unit new USD --issuer bank")
        self.command("account open acme shop --unit USD")
        self.command("issue acme.USD 100 USD")

    def command(self, line: str, *words: str) -> str:
        """Runs a command on the operator's machine."""
        variables = self._network.environment | {
            "TALLYSTICK_PROFILE": str(self.profile),
            "PYTHONPATH": os.environ.get("PYTHONPATH", ""),  # has a test's earlier clock
        }
        return run("tallystick", *shlex.split(line), *words, cwd=self.directory, env=variables)

    def client(self, key: str, **options: float) -> Client:
        return self.enter_context(Client.from_profile(self.profile, key=key, **options))

    def copy_profile(self, machine: Machine, folder: str, *names: str) -> None:
        """Copies files of the operator's profile into a folder of the machine."""
        run("tar", "-czf", self.directory / "files.tgz", "-C", self.profile, *names)
        machine.upload("files.tgz", (self.directory / "files.tgz").read_bytes())
        machine.type(f"mkdir -p {folder}", f"tar -xf files.tgz -C {folder}", "rm files.tgz")

    def run_as_service(self, machine: Machine, raft_id: int) -> None:
        self.set_node_variables(machine, *self._node_variables)
        lines = manual_commands("Run a node as a service")
        lines = [x.replace("node-1", f"node-{raft_id}") for x in lines if "journalctl" not in x]
        machine.type(*lines, user=USER)

    def set_node_variables(self, machine: Machine, *variables: str) -> None:
        """Sets the environment of a machine's node for its next start."""
        lines = ("[Service]", *(f"Environment={each}" for each in variables), "")
        machine.type(f"mkdir -p {_NODE_OPTIONS}")
        machine.upload(f"{_NODE_OPTIONS}/test.conf", "\n".join(lines).encode())

    def status(self, raft_id: int, **options: bool) -> NodeStatus | None:
        with suppress(TallystickError):
            address = f"{self.machines[raft_id].address}:7401"
            return self.operator.status(address, deadline_s=5, **options)
        return None

    def running(self) -> list[int]:
        return [key for key, each in self.machines.items() if each.is_on and key != self.leaving]

    def leader(self) -> int:
        def find() -> int | None:
            statuses = filter(None, map(self.status, self.running()))
            return next((each.raft_id for each in statuses if each.role == "leader"), None)

        return until(find, "a leader", SLOW_S, 0.5)

    def await_nodes(self) -> None:
        until(lambda: all(map(self.status, self.running())), "the nodes to respond", SLOW_S, 1)

    def await_voters(self, count: int) -> None:
        text = f"{count} of {count} voters taking part"
        until(lambda: text in self.command("status"), text, SLOW_S, 1)

    def check_digests(self) -> None:
        def at_one_position() -> list[NodeStatus] | None:
            statuses = [self.status(each, with_state_digest=True) for each in self.running()]
            return statuses if all(statuses) and len({x.tree_size for x in statuses}) == 1 else None

        statuses = until(at_one_position, "all nodes to catch up", SLOW_S, 0.5)
        assert len({(each.state_digest, each.tree_root) for each in statuses}) == 1

    def save_logs(self) -> None:
        for machine in self.machines.values():
            if machine.is_on:
                log = machine.type("journalctl --no-pager --unit 'tallystick-*'")
                (self.directory / f"{machine.name}.log").write_text(log)

    def _install_bundle(self, machine: Machine) -> None:
        (raft_id,) = [key for key, each in self.machines.items() if each is machine]
        bundle = self.profile / f"node-{raft_id}.zip"
        machine.upload(bundle.name, bundle.read_bytes(), USER)
        bundle.unlink()
        machine.type(f"tallystick node install {bundle.name} {bundle.stem}", user=USER)
        self.run_as_service(machine, raft_id)
