"""Starts, moves and restarts a shop's nodes on this machine. Others may run on other hosts."""

import sys
import time
from collections.abc import Iterable
from contextlib import redirect_stdout, suppress
from pathlib import Path

import typer

from tallystick import Client, ConfigurationError, InvalidArgument, TallystickError
from tallystick.environment import MACHINE
from tallystick.texts.members_files import read_kept
from tallystick_admin.addresses import parse_port
from tallystick_admin.commands.join_steps import require_place
from tallystick_admin.commands.move import move
from tallystick_admin.errors import ClusterError, NodeFailedError
from tallystick_admin.node_status import POLL_S, all_statuses
from tallystick_cli.support.output import CommandFailed
from tallystick_cluster import manage
from tallystick_cluster.errors import NodeStateError
from tallystick_cluster.layout import HOST, ClusterLayout
from tallystick_cluster.port_reassignment import is_taken, reassign_taken_ports
from tallystick_cluster.shop import limits, node_problems
from tallystick_cluster.shop.directory import Shop
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind, translatable
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile, file_name
from tallystick_ledger.governance.restore import Restoration, parse_all
from tallystick_node.config import NodeConfig
from tallystick_node.errors import NodeError
from tallystick_node.limits import CLOCK_LEAP_NS
from tallystick_node.peers.identity import INCARNATION_FILE, RESTORED_FILE
from tallystick_proto.clock import PROCESS_CLOCK
from tallystick_proto.v1.ledger_pb2 import GetStatusResponse


class StartBlockedError(CommandFailed):
    """The ledger cannot run, for a reason that a restore would not change."""

    def __init__(self, problems: Iterable[Problem]) -> None:
        super().__init__(" ".join(map(str, problems)), advice="Then repeat this command.")


def start_nodes(shop: Shop) -> None:
    """Starts the nodes that have a directory and do not run."""
    with suppress(UnicodeError):  # a node with damaged settings reports them itself
        reassign_taken_ports(shop.layout)
    layout = shop.layout
    for node in layout.nodes:
        with suppress(NodeStateError):
            manage.start_node(layout, node.raft_id)


def wait_for_leader(shop: Shop, timeout_s: float = float("inf")) -> None:
    """Waits until the ledger has a leader, on any host.

    Raises:
        NodeFailedError: So many nodes have exited that no majority is possible, or time is up.
        StartBlockedError: The clock is too far past the last block.
    """
    layout, members = shop.layout, _known_members(shop.layout)
    voters = _voters(layout)
    started_s, has_explained = time.monotonic(), False
    while True:
        found = statuses(layout, members)
        _require_no_leap(shop, found)
        if any(each.role == "leader" for each in found):
            return
        down, waited_s = _down(layout), time.monotonic() - started_s
        if 2 * len(down) >= len(voters) or waited_s > timeout_s:
            reasons = (_why_down(layout, each) for each in sorted(down))
            raise NodeFailedError("\n".join(reasons) or "the ledger has no leader")
        if waited_s > limits.SLOW_START_S and not has_explained:
            has_explained = True
            typer.echo(_describe_wait(shop, voters, {each.raft_id for each in found}), err=True)
        time.sleep(20 * POLL_S if has_explained else 2 * POLL_S)


def _why_down(layout: ClusterLayout, raft_id: int) -> str:
    if not (directory := layout.node_directory(raft_id)).is_dir():
        return f"node {raft_id} cannot start, because {directory} is missing"
    return f"node {raft_id} has exited: {manage.log_tail(layout, raft_id)}"


def _voters(layout: ClusterLayout) -> frozenset[int]:
    return History.kept(_known_members(layout)).newest.voters | {x.raft_id for x in layout.nodes}


def require_certificates(shop: Shop) -> None:
    """Raises `StartBlockedError` if too few nodes have a certificate that is valid today."""
    invalid = node_problems.invalid_certificates(shop)
    if 2 * len(invalid) >= len(_voters(shop.layout)):
        raise StartBlockedError(invalid.values())


def _require_no_leap(shop: Shop, found: list[GetStatusResponse]) -> None:
    """Only the alarm decides, because a node may still be applying its log, or allow any clock."""
    if found and all(0 < each.log_time_ns < MACHINE.now_ns() - CLOCK_LEAP_NS for each in found):
        problems = node_problems.find(shop, node_problems.probe(shop))
        if leaps := [each for each in problems if each.kind is ProblemKind.CLOCK_LEAP]:
            raise StartBlockedError(leaps)


def _describe_wait(shop: Shop, voters: frozenset[int], responding: set[int]) -> str:
    text = (
        f"Waiting for a majority of the nodes {sorted(voters)}, or for all of them after a copy or "
        f"a restore. Responding: {sorted(responding) or 'none'}. See {manage.LOG_FILE} in their "
        "directories."
    )
    if invalid := node_problems.invalid_certificates(shop):
        return " ".join([text, *map(str, invalid.values())])
    if responding:
        return text
    return (
        f"{text} A node may still be reading its log. Only if the nodes have a leader, the shop's "
        f"own files are damaged. {shop.restore_advice()}"
    )


def statuses(layout: ClusterLayout, members: MembersFile) -> list[GetStatusResponse]:
    """Returns the status of each node of the ledger that responds, on any host."""
    addresses = {each for text in members.addresses.values() for each in text.split(" ")[1:]}
    found = all_statuses(layout.ca_pem, [*addresses.union(layout.endpoints)])
    return [each for each in found if each.ledger_id == members.genesis.ledger_id]


def any_responds(shop: Shop) -> bool:
    """Whether a node responds. Unlike a client, this does not retry a refused connection."""
    return bool(statuses(shop.layout, _known_members(shop.layout)))


def _known_members(layout: ClusterLayout) -> MembersFile:
    """Reads the profile's cache of the membership, and discards a damaged one."""
    genesis = Genesis.decode(layout.genesis)
    try:
        return read_kept(members_cache(layout), genesis)
    except ConfigurationError:
        members_cache(layout).unlink()
        return MembersFile(genesis)


def members_cache(layout: ClusterLayout) -> Path:
    return layout.directory / file_name(layout.ledger_id)


def refresh_members(shop: Shop) -> None:
    """Saves the addresses of new nodes, where the gateway looks once its own node fails."""
    layout = shop.layout
    with (
        suppress(TallystickError),
        Client(
            layout.endpoints, layout.genesis, tls=layout.ca_pem, members=members_cache(layout)
        ) as client,
    ):
        client.proofs.members(deadline_s=limits.NODE_CHECK_EVERY_S)


def last_restore_ns(directory: Path) -> int:
    """Returns the time of the last restore decision that a node continues, or 0."""
    decisions = restore_decisions(directory)
    return decisions[-1].time_ns if decisions else 0


def restore_decisions(directory: Path) -> list[Restoration]:
    with suppress(OSError, ValueError, IndexError):
        notes = parse_all((directory / RESTORED_FILE).read_text())
        return [Restoration.parse(each.text) for each in notes]
    return []


def set_host(shop: Shop, host: str) -> None:
    """Gives the first node an address for other machines, unless it has that address."""
    layout, place = shop.layout, require_place(host)
    node = layout.nodes[0]
    directory = layout.node_directory(node.raft_id)
    try:
        current = NodeConfig.load(directory).nodes[node.raft_id]
    except NodeError:  # it is lost, which must not keep the shop from selling
        typer.echo(f"Warning: --host is ignored until {directory} is recovered.", err=True)
        return
    if (current.client, current.peer) == (place.client, place.peer):
        return
    shop.operator_key("A new --host")
    own_ports = {parse_port(node.client), parse_port(node.peer)}
    for port in {parse_port(place.client), parse_port(place.peer)} - own_ports:
        if is_taken(f"{HOST}:{port}"):
            raise InvalidArgument(
                f"Another program uses port {port}.",
                advice="Choose other ports with --host HOST:CLIENT_PORT:PEER_PORT.",
            )
    with redirect_stdout(sys.stderr):
        move(directory, host)
    wait_for_leader(shop)


def _down(layout: ClusterLayout) -> set[int]:
    return {x.raft_id for x in layout.nodes if manage.process_of(layout, x.raft_id) is None}


class NodeRestarter:
    """Restarts each node that is down at two checks in a row. A planned restart is faster."""

    def __init__(self, shop: Shop) -> None:
        self._shop = shop
        self._was_down: set[int] = set()

    def check(self) -> list[Problem]:
        """Returns a problem for each node that has stayed down."""
        layout, problems = self._shop.layout, []
        down = _down(layout)
        for raft_id in sorted(down & self._was_down):
            directory = layout.node_directory(raft_id).absolute()
            problems.append(self._describe(raft_id, len(down)))
            # Without the file, a recovery may be at work. A new process would trust a clock jump.
            if (directory / INCARNATION_FILE).exists() and not PROCESS_CLOCK.jump_ns():
                with suppress(ClusterError, OSError):
                    manage.start_node(layout, raft_id)
        self._was_down = down
        return problems

    def _describe(self, raft_id: int, down_count: int) -> Problem:
        """A node is recovered from the others, so without their majority only a backup helps."""
        shop = self._shop
        directory = shop.layout.node_directory(raft_id).absolute()
        kind = ProblemKind.NODE_DOWN
        if 2 * down_count >= len(_voters(shop.layout)):
            kind = ProblemKind.LAST_NODE_DOWN
            if not shop.state.backup:
                kind = ProblemKind.LAST_NODE_DOWN_WITHOUT_BACKUP
        has_log = (log := directory / manage.LOG_FILE).exists()
        return kind.of(
            node=raft_id,
            state=translatable("see %(log)s") if has_log else translatable("its folder is missing"),
            log=log,
            directory=directory,
            keys=shop.offline_folder.absolute(),
            shop=shop.directory.absolute(),
            location=shop.state.backup or "",
        )
