"""Adds, removes and replaces the nodes of a running local cluster.

Membership is stored in the ledger. These functions submit a change as the cluster's operator and
wait while the leader carries it out (tallystick_node/writing/membership_changes.py).

Repeating a call completes an interrupted change. Each step therefore checks the ledger and the
directories first, and a new node's keys and settings are saved before the ledger learns of it.
Until the new node votes, Ctrl-C or a removal cancels the addition and deletes its files.
"""

import json
import shutil
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import tomlkit

from tallystick import Client
from tallystick.profile import FILE_NAME
from tallystick.texts.text_files import locked, write_text
from tallystick_admin import pki
from tallystick_admin.addresses import NodeAddresses, local_address
from tallystick_admin.agreed_membership import agreed_restorations, newest_status
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.restore.node_directory import is_restored
from tallystick_admin.bundles import remove_unused_store
from tallystick_admin.commands.join_steps import node_proposal
from tallystick_admin.errors import ClusterError, NodeFailedError, NotReadyError
from tallystick_admin.file_names import find_authority
from tallystick_admin.node_status import POLL_S
from tallystick_cluster.errors import AdditionCancelledError
from tallystick_cluster.layout import (
    ClusterLayout,
    NodeAddress,
    free_addresses,
    node_toml,
    write_client_profile,
)
from tallystick_cluster.manage import (
    ask_status,
    log_tail,
    process_of,
    start_node,
    stop_nodes,
    wait_answer,
)
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import file_name
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.restore_terms import node_lists
from tallystick_ledger.records import Node, NodeOperation, NodeRole
from tallystick_node.admin.key_backup import back_up_keys, key_backup_path
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.directory_sync import replace_file
from tallystick_node.peers.identity import (
    IDENTITY_DIRECTORY,
    INCARNATION_FILE,
    RESTORED_FILE,
    create_seeds,
    initialise,
)
from tallystick_proto.v1.ledger_pb2 import GetStatusResponse

STEP_TIMEOUT_S: Final = 60.0
# Marker file in a new node's directory, present until the addition completes.
_UNFINISHED_FILE: Final = "unfinished"

OnCopied = Callable[[int, int], None]
"""A progress callback that receives the copied and the total number of entries."""


def add_node(layout: ClusterLayout, on_copied: OnCopied = lambda _, __: None) -> ClusterLayout:
    """Adds a node, waits until it is a voter, and returns the new layout.

    Resumes an interrupted addition if there is one. Ctrl-C cancels the addition. A majority of the
    nodes must be running.

    Raises:
        AdditionCancelledError: The addition was cancelled, and the membership is unchanged.
        ClusterError: The ledger did not admit the node, or its process exited.
        NodeError, OSError: The node's directory cannot be created.
        TallystickError: The ledger rejected the change.
    """
    with _add_node_lock(layout):
        larger = _join(layout, on_copied)
        _finish(larger)
    return larger


def replace_node(
    layout: ClusterLayout, raft_id: int, on_copied: OnCopied = lambda _, __: None
) -> ClusterLayout:
    """Adds a new node, removes node `raft_id`, and returns the new layout.

    The old node need not be running, but a majority must be. Raises the same errors as `add_node`
    and `remove_node`.
    """
    with _add_node_lock(layout):
        larger = _join(layout, on_copied)
        smaller = remove_node(larger, raft_id)
        _finish(larger)
    return smaller


def remove_node(layout: ClusterLayout, raft_id: int) -> ClusterLayout:
    """Removes a node, waits for its process to exit, and returns the new layout.

    The node need not be running, but a majority of the others must be. Its directory is kept.

    Raises:
        ClusterError: The removal did not complete.
        TallystickError: The ledger rejected the change.
    """
    smaller = replace(layout, nodes=tuple(e for e in layout.nodes if e.raft_id != raft_id))
    membership = _membership(smaller, _newest_status(smaller))
    if raft_id not in membership.known:
        raise ClusterError(f"node {raft_id} is not a member of the ledger")
    is_ordered = any(
        step.raft_id == raft_id and step.role is NodeRole.GONE for step in membership.steps
    )
    if raft_id not in membership.gone and not is_ordered:
        _order(smaller, Node(NodeOperation.REMOVE, raft_id))
    _wait(smaller, f"node {raft_id} has left", lambda membership: raft_id in membership.gone)
    deadline_s = time.monotonic() + STEP_TIMEOUT_S
    # the node exits once its vote is no longer needed
    while process_of(layout, raft_id) is not None:
        if time.monotonic() > deadline_s:
            raise NotReadyError(f"node {raft_id} was removed from the ledger but is still running")
        time.sleep(POLL_S)
    _save(layout, smaller)
    return smaller


def sync_after_restore(layout: ClusterLayout, backup: Backup) -> None:
    """Resets the cluster's own files to a backup's membership, once all participants are restored.

    Nodes that joined after the backup are stopped, and their directories are renamed, because the
    ledger will assign their Raft IDs again.

    Raises:
        NodeError, OSError: A file cannot be read or written.
    """
    members = backup.contents.membership(backup.genesis).members
    decisions = backup.restorations
    absent = {raft_id for nodes in node_lists(decisions[-1]) for raft_id in nodes.absent}
    directories = {each: layout.node_directory(each) for each in members if each not in absent}
    if not all(is_restored(each, decisions) for each in directories.values()):
        return
    lost = [node.raft_id for node in layout.nodes if node.raft_id not in members]
    stop_nodes(layout, lost)
    for node in map(layout.node_directory, lost):
        for each in filter(Path.exists, (node, key_backup_path(node))):
            each.rename(layout.directory / f"discarded-{time.time_ns()}-{each.name}")
    # The profile's cached members file may prove changes that the ledger has lost.
    (layout.directory / file_name(layout.ledger_id)).unlink(missing_ok=True)
    nodes = [node for node in layout.nodes if node.raft_id in absent and node.raft_id in members]
    nodes += map(_read_node_address, directories.values())
    _save(layout, replace(layout, nodes=tuple(sorted(nodes, key=lambda node: node.raft_id))))


def sync_after_move(layout: ClusterLayout, raft_id: int) -> None:
    """Updates the cluster's own files from a moved node's settings, and restarts it if it runs."""
    moved = _read_node_address(layout.node_directory(raft_id))
    nodes = tuple(moved if node.raft_id == raft_id else node for node in layout.nodes)
    _save(layout, now := replace(layout, nodes=nodes))
    write_client_profile(now)
    if stop_nodes(now, [raft_id]):
        start_node(now, raft_id)
        wait_answer(now, raft_id, STEP_TIMEOUT_S)


def _read_node_address(directory: Path) -> NodeAddress:
    found = NodeConfig.load(directory)
    metrics = found.listen_metrics or ""
    client, peer = map(local_address, (found.listen_client, found.listen_peer))
    return NodeAddress(found.raft_id, client, peer, metrics)


def _add_node_lock(layout: ClusterLayout) -> AbstractContextManager[None]:
    """Returns the lock that prevents two nodes from being added concurrently.

    A second call would otherwise treat the first one's node as an interrupted addition.
    """
    return locked(layout.directory / "add")


def _join(layout: ClusterLayout, on_copied: OnCopied) -> ClusterLayout:
    """Adds one node to the cluster, and rolls the change back if it is interrupted."""
    membership = _membership(layout, _newest_status(layout))
    larger, address = _prepare(layout, _next_id(layout, membership))
    try:
        _invite_and_start(layout, larger, address, membership, on_copied)
    except (KeyboardInterrupt, AdditionCancelledError):
        _roll_back_addition(larger, address.raft_id)
        why = f"adding node {address.raft_id} was cancelled; the other nodes are unchanged"
        raise AdditionCancelledError(why) from None
    return larger


def _roll_back_addition(layout: ClusterLayout, raft_id: int) -> None:
    """Rolls back an unfinished node addition and deletes the node's files."""
    if raft_id in _membership(layout, _newest_status(layout)).known:
        remove_node(layout, raft_id)
    directory = layout.node_directory(raft_id)
    for each in (directory, key_backup_path(directory)):
        shutil.rmtree(each, ignore_errors=True)


def _invite_and_start(
    layout: ClusterLayout,
    larger: ClusterLayout,
    address: NodeAddress,
    membership: Membership,
    on_copied: OnCopied,
) -> None:
    """Invites and starts a prepared node, and waits until it becomes a voter."""
    raft_id = address.raft_id
    if raft_id not in membership.known:
        _invite(layout, address)
        _wait(layout, f"node {raft_id} is invited", lambda membership: raft_id in membership.known)
    _initialise(larger, raft_id)
    _save(layout, larger)
    if process_of(larger, raft_id) is None:
        start_node(larger, raft_id)
    while raft_id not in (membership := _membership(layout, now := _newest_status(layout))).voters:
        if raft_id in membership.gone:
            raise AdditionCancelledError(f"the operators have removed node {raft_id}")
        if process_of(larger, raft_id) is None:
            raise NodeFailedError(f"node {raft_id} exited: {log_tail(larger, raft_id)}")
        own = ask_status(larger, address.client)
        on_copied(own.applied_index if own else 0, now.commit_index)
        time.sleep(POLL_S)


def _invite(layout: ClusterLayout, address: NodeAddress) -> None:
    raft_id, place = address.raft_id, NodeAddresses(address.client, address.peer)
    directory = layout.node_directory(raft_id)
    _order(layout, node_proposal(layout.ledger_id, raft_id, directory, place, NodeOperation.INVITE))


def _finish(layout: ClusterLayout) -> None:
    newest = layout.nodes[-1].raft_id
    (layout.node_directory(newest) / _UNFINISHED_FILE).unlink(missing_ok=True)


def _next_id(layout: ClusterLayout, membership: Membership) -> int:
    """Returns the Raft ID for a new node: that of a node whose addition is unfinished, or else the
    next unused ID.
    """
    begun = [
        raft_id
        for raft_id in membership.known.keys() - membership.gone.keys()
        if (layout.node_directory(raft_id) / _UNFINISHED_FILE).exists()
    ]
    return min(begun, default=max(membership.known) + 1)


def _prepare(layout: ClusterLayout, raft_id: int) -> tuple[ClusterLayout, NodeAddress]:
    """Creates a new node's directory, keys and settings, or reuses existing ones."""
    directory = layout.node_directory(raft_id)
    others = tuple(node for node in layout.nodes if node.raft_id != raft_id)
    if (directory / CONFIG_FILE).exists():
        address = _read_node_address(directory)
        return replace(layout, nodes=(*others, address)), address
    directory.mkdir(mode=0o700, exist_ok=True)
    (directory / _UNFINISHED_FILE).touch()
    if (directory / IDENTITY_DIRECTORY).exists():
        shutil.rmtree(directory / IDENTITY_DIRECTORY)  # the ledger does not know these keys yet
    address = NodeAddress(raft_id, *free_addresses(3))
    larger = replace(layout, nodes=(*others, address))
    authority = pki.read_ca(find_authority(layout.directory))
    credentials = pki.issue_node_certificate(authority, raft_id, now_ns=time.time_ns())
    pki.write_node_credentials(directory / IDENTITY_DIRECTORY, credentials)
    create_seeds(directory)
    write_text(directory / CONFIG_FILE, node_toml(larger, address) + _archive_section(layout))
    return larger, address


def _archive_section(layout: ClusterLayout) -> str:
    """Returns the other nodes' `[archive]` section, without which a new node may lack old log."""
    for node in layout.nodes:
        with suppress(OSError, ValueError, KeyError):  # a lost node has no settings
            text = (layout.node_directory(node.raft_id) / CONFIG_FILE).read_text(encoding="utf-8")
            return "\n" + tomlkit.dumps({"archive": tomlkit.parse(text).unwrap()["archive"]})
    return ""


def _initialise(layout: ClusterLayout, raft_id: int) -> None:
    """Initialises a new node's database and key backup, unless already done."""
    directory = layout.node_directory(raft_id)
    if (directory / INCARNATION_FILE).exists():
        return
    remove_unused_store(directory)
    with _client(layout) as client:
        if restorations := agreed_restorations(client, _membership(layout, _newest_status(layout))):
            replace_file(directory / RESTORED_FILE, restorations)
    initialise(directory, layout.genesis, raft_id, nodes=_newest_status(layout).nodes)
    back_up_keys(directory)


def _order(layout: ClusterLayout, order: Node) -> None:
    """Submits a membership change, signed with the operator's key."""
    with _client(layout) as client:
        client.send(order)


def _client(layout: ClusterLayout) -> Client:
    return Client(layout.endpoints, layout.genesis, tls=layout.ca_pem, signer=layout.operator_key)


def _newest_status(layout: ClusterLayout) -> GetStatusResponse:
    """Returns the status of the most up-to-date node.

    Raises:
        ClusterError: No node is reachable, or the rules do not support membership changes.
    """
    return newest_status(layout.ca_pem, layout.endpoints)


def _membership(layout: ClusterLayout, status: GetStatusResponse) -> Membership:
    return Membership.from_rows(Genesis.decode(layout.genesis), status.nodes)


def _wait(layout: ClusterLayout, what: str, condition: Callable[[Membership], bool]) -> None:
    deadline_s = time.monotonic() + STEP_TIMEOUT_S
    while not condition(_membership(layout, _newest_status(layout))):
        if time.monotonic() > deadline_s:
            raise NotReadyError(
                f"timed out after {STEP_TIMEOUT_S:.0f} s waiting until {what}. More operators may "
                "need to sign: see `tallystick proposal list`"
            )
        time.sleep(POLL_S)


def _save(former: ClusterLayout, layout: ClusterLayout) -> None:
    """Saves the new layout and updates the endpoints in the cluster's profile.

    The profile is written first, so a retry with the old layout finds it already updated.
    """
    profile = layout.directory / FILE_NAME
    if profile.exists():
        before, after = (", ".join(map(json.dumps, each.endpoints)) for each in (former, layout))
        write_text(profile, profile.read_text(encoding="utf-8").replace(before, after))
    layout.save()
