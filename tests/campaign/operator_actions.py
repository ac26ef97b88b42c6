"""What an operator does to a local cluster, with the commands that the manual gives."""

import json
import random
import shutil
import time
from pathlib import Path
from typing import Any, Final

from typer.testing import CliRunner

from tallystick_admin.file_names import AUTHORITY_DIRECTORY
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_cli import app
from tallystick_cluster.layout import ClusterLayout, create_cluster, free_addresses
from tallystick_cluster.manage import kill_node, wait_ready
from tallystick_demo.log_replay import NodeReplay, replay_nodes
from tallystick_ledger import rules
from tallystick_node.admin.key_backup import key_backup_path

ACTIONS: Final = (
    *("join", "remove", "recover", "rekey", "move"),
    *("rotate", "renew", "upgrade", "back_up", "restore"),
)
NEED_THIRD_RULES: Final = frozenset({"join", "remove", "rekey", "move", "rotate"})
FIRST_RULES: Final = 2
FEWEST_NODES, MOST_NODES = 3, 4


class CommandError(Exception):
    """A command exited with an error."""


def run(*words: object) -> dict[str, Any]:
    """Runs a `tallystick` command in this process, and returns its JSON output."""
    arguments = [*map(str, words), "--json"]
    done = CliRunner().invoke(app, arguments)
    if done.exit_code:
        raise CommandError(f"tallystick {' '.join(arguments)}: {done.exception} {done.output}")
    return json.loads(done.stdout)


class Operator:
    """Runs operator actions on a cluster that was created with `FIRST_RULES`.

    Like a real operator, this one copies a node's key backup to another disk only when the manual
    says so: when the node is created, rekeyed or moved. A CA rotation makes those copies outdated.
    """

    def __init__(self, directory: Path, generator: random.Random) -> None:
        self.home = directory / "cluster"
        self._saved, self._scratch = directory / "saved-keys", directory / "scratch"
        self._nightly = directory / "nightly"
        self._generator = generator
        self._rules = FIRST_RULES
        self._rotations = 0
        self._authority = self.home / AUTHORITY_DIRECTORY

    @property
    def layout(self) -> ClusterLayout:
        return ClusterLayout.open(self.home)

    def start(self) -> None:
        terms = GenesisParameters(rules_version=FIRST_RULES)
        create_cluster(self.home, node_count=FEWEST_NODES, now_ns=time.time_ns(), terms=terms)
        self._cluster("up")
        self._run("key", "add", "auditor", "--scope", "audit")
        for node in self._nodes():
            self._save_keys(node)

    def prepare(self) -> None:
        """Runs before each action, while there are no payments."""

    def possible(self, action: str) -> str:
        """Returns `action`, or the action that has to come before it."""
        count = len(self.layout.nodes)
        if action in NEED_THIRD_RULES and self._rules < rules.THIRD:
            return "upgrade"
        return {("join", MOST_NODES): "remove", ("remove", FEWEST_NODES): "join"}.get(
            (action, count), action
        )

    # -- actions -----------------------------------------------------------------------------------

    def join(self) -> None:
        self._cluster("add")
        self._save_keys(self._nodes()[-1])

    def remove(self) -> None:
        """Removes the oldest node, so that a long run outlives all the founders."""
        oldest = self.layout.nodes[0].raft_id
        self._cluster("remove", "--node", oldest)
        shutil.rmtree(self._saved / f"node-{oldest}")

    def recover(self) -> None:
        """Destroys a node, the leader half of the time, and recovers it from its saved keys."""
        layout = self.layout
        others = [node.raft_id for node in layout.nodes]
        victim = self._generator.choice([*others, *[wait_ready(layout)] * (len(others) - 2)])
        node = self._destroy(victim)
        command = ("node", "recover", node, "--keep", self._saved / node.name)
        try:
            run(*command)
        except CommandError as error:
            if not self._rotations or "tallystick node renew" not in str(error):
                raise
            self._run("node", "renew", node, "--authority", self._authority)
            run(*command)

    def rekey(self) -> None:
        node = self._generator.choice(self._nodes())
        run("node", "rekey", node)
        self._save_keys(node)

    def move(self) -> None:
        node = self._generator.choice(self._nodes())
        client, peer = free_addresses(2)
        run("node", "move", node, "--host", f"{client}:{peer.rpartition(':')[2]}")
        self._save_keys(node)

    def rotate(self) -> None:
        """Replaces the CA, without the pause that would let running clients learn of it."""
        self._rotations += 1
        new, old = self.home / "new-authority", self.home / f"old-authority-{self._rotations}"
        self._run("authority", "add", new)
        self._run("authority", "renew", new)
        self._run("authority", "end", self._authority / "ca.pem")
        self._authority.rename(old)
        new.rename(self._authority)

    def renew(self) -> None:
        errors = [node["error"] for node in self._run("authority", "renew")["nodes"]]
        if any(errors):
            raise CommandError(f"not all certificates were renewed: {errors}")

    def upgrade(self) -> None:
        """Restarts the nodes one by one, as for a new release, and upgrades old rules."""
        self._cluster("restart")
        if self._rules < rules.NEWEST:
            self._run("rules", "upgrade")
            self._rules = rules.NEWEST

    def back_up(self) -> None:
        self._run("backup", self._nightly, "-k", "auditor")

    def restore(self) -> None:
        """Destroys all nodes, and restores the ledger. Payments after the backup would be lost."""
        self.back_up()
        nodes = [self._destroy(node.raft_id) for node in self.layout.nodes]
        self._restore(self._nightly, nodes)
        self._cluster("up")

    # -- checks ------------------------------------------------------------------------------------

    def restore_elsewhere(self) -> NodeReplay:
        """Makes a new backup, builds all nodes from it and the saved keys, and replays one."""
        shutil.rmtree(self._scratch, ignore_errors=True)
        backup, layout = self._scratch / "backup", self.layout
        self._make_backup(backup)
        shutil.copy(self.home / "genesis.bin", self._scratch)
        self._restore(backup, [self._scratch / node.name for node in self._nodes()])
        (holding,) = replay_nodes(ClusterLayout(self._scratch, layout.origin, layout.nodes[:1]))
        return holding

    def _make_backup(self, backup: Path) -> None:
        self._run("backup", backup, "-k", "auditor")

    def _restore(self, backup: Path, nodes: list[Path]) -> None:
        for node in nodes:
            shutil.copytree(self._saved / node.name, node)
        key = self.home / "keys" / "operator.key"
        if run("restore", backup, *nodes, "--decide", "--yes", "-k", key).get("warnings"):
            run("node", "renew", *nodes, "--authority", self._authority, "--backup", backup)
            run("restore", backup, *(f"--keep={node}" for node in nodes))

    def _destroy(self, raft_id: int) -> Path:
        kill_node(self.layout, raft_id)
        node = self.layout.node_directory(raft_id)
        shutil.rmtree(node)
        return node

    def _save_keys(self, node: Path) -> None:
        shutil.copytree(key_backup_path(node), self._saved / node.name, dirs_exist_ok=True)

    def _nodes(self) -> list[Path]:
        layout = self.layout
        return [layout.node_directory(node.raft_id) for node in layout.nodes]

    def _run(self, *words: object) -> dict[str, Any]:
        return run(*words, "--profile", self.home)

    def _cluster(self, *words: object) -> None:
        run("cluster", *words, "--dir", self.home)
