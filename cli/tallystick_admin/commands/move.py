"""`tallystick node move`: changes a node's address in the ledger, its certificate and its settings.

The ledger's node table is where peers and clients look an address up. A move is a CHANGE proposal
with the node's current keys, so it needs no membership change. For a local cluster, the command
does everything. Otherwise it writes a file for an operator to approve, as when a node joins
(join.py), and finishes when it is run again with the approved file.
"""

import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import tomlkit
import typer

from tallystick.errors import InvalidArgument
from tallystick.texts.text_files import read_text, write_text
from tallystick_admin.addresses import (
    METRICS_HOST,
    NodeAddresses,
    is_loopback,
    listen_host,
    local_address,
    node_ports,
    parse_host,
)
from tallystick_admin.agreed_membership import has_recorded_address
from tallystick_admin.commands.admit import sign
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.join_steps import read_join_file, require_place, with_proposal
from tallystick_admin.local_cluster import find_local_cluster
from tallystick_admin.node_status import POLL_S
from tallystick_cli.support.options import JsonOption, Options
from tallystick_cli.support.output import Report
from tallystick_ledger.records import NodeOperation
from tallystick_node.admin.join import VALID_NS, JoinFile
from tallystick_node.admin.key_backup import back_up_keys
from tallystick_node.admin.key_rotation import NEXT_DIRECTORY
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import JoiningError
from tallystick_node.peers.certificates import (
    current_certificate,
    is_valid_certificate,
    trusted_authorities,
)
from tallystick_node.peers.identity import NodeIdentity

MOVE_FILE: Final = "move.json"
# Allows time for the followers to apply the proposal.
_RECORDED_WITHIN_S: Final = 10.0


def move(
    directory: Annotated[Path, typer.Argument(help="Data directory of the node.")],
    host: Annotated[
        str,
        typer.Option(
            help="New address at which other nodes and clients reach this node: a host such as "
            "node2.example.org, or HOST:CLIENT_PORT:PEER_PORT.",
        ),
    ],
    as_json: JsonOption = False,
) -> None:
    """Give a node a new host name or new ports, and tell the other nodes through the ledger.

    Send the resulting file to an operator, replace it with the approved file that you get back, and
    run the command again.
    """
    local = find_local_cluster(directory)
    place = require_place(host)
    path = directory / MOVE_FILE
    with command_errors(directory):
        config = NodeConfig.load(directory)
        identity = NodeIdentity.load(directory, config.raft_id)
        file = _build_move_request(identity, directory, place)
        if local is not None:
            approval = sign(
                Options(profile=local.directory), path, file.fingerprint, move=file.raft_id
            )
            if approval.missing:
                raise JoiningError("more operators must sign: see `tallystick proposal list`")
            file = approval.file
        if not file.nodes:  # `node admit` adds the node table
            Report(
                {"raft_id": file.raft_id, "file": str(path), "fingerprint": file.fingerprint},
                f"Send {path} to an operator, and share the fingerprint over a separate channel. "
                "Replace the file with the one that you get back, and run this command again.",
                [("fingerprint", file.fingerprint)],
            ).print(as_json=as_json)
            return
        _await_record(file, identity, config)
        _install(file, identity, config, place)
        if local is not None:
            local.sync_after_move(file.raft_id)
        path.unlink()
    todo = "" if local else " Stop the node, and start it at that address."
    Report(
        {"raft_id": file.raft_id, "client": place.client, "peer": place.peer},
        f"Node {file.raft_id} has the address {place.client}.{todo} Update the endpoints in "
        "client profiles, and save the key backup again.",
    ).print(as_json=as_json)


def _build_move_request(identity: NodeIdentity, directory: Path, place: NodeAddresses) -> JoinFile:
    """Returns the file that asks for a move to `place`, and writes it unless it exists."""
    if (directory / NEXT_DIRECTORY).exists():
        raise JoiningError("the node is rotating its keys: move it afterwards")
    path, key = directory / MOVE_FILE, identity.member.transport_identity
    if path.exists():
        try:
            found = read_join_file(path)
        except JoiningError as error:
            raise JoiningError(f"{path}: {error}, or delete the file to start again") from error
        details = found.details
        is_own = found.genesis == identity.genesis and details.keys.transport_identity == key
        if is_own and details.addresses == f"{place.peer} {place.client}":
            return found
        if found.nodes:
            raise JoiningError(
                f"{path} approves another move, of node {found.raft_id} to {details.addresses}. "
                "Pass that address, or delete the file"
            )
    until_ns = time.time_ns() + VALID_NS
    file = JoinFile(
        identity.genesis, identity.raft_id, until_ns, b"", trusted_authorities(identity)
    )
    file = replace(file, former_certificate=current_certificate(identity))
    file = with_proposal(file, directory, place, NodeOperation.CHANGE)
    write_text(path, file.text)
    return file


def _await_record(file: JoinFile, identity: NodeIdentity, config: NodeConfig) -> None:
    """Waits briefly until the ledger has the new address, or raises `JoiningError`."""
    members = config.membership(identity.genesis, file.nodes).members.values()
    recorded = {each.raft_id: each.client_address for each in members}
    # The ledger's addresses are all outdated if the whole cluster has moved.
    listed = recorded | {x: place.client for x, place in config.nodes.items() if x in recorded}
    nearby = listed | {config.raft_id: local_address(config.listen_client)}
    addresses, deadline_s = file.details.addresses, time.monotonic() + _RECORDED_WITHIN_S
    while not any(
        has_recorded_address(
            file.genesis, trusted_authorities(identity), endpoints, file.raft_id, addresses
        )
        for endpoints in dict.fromkeys(tuple(each.values()) for each in (nearby, listed, recorded))
    ):
        if time.monotonic() > deadline_s:
            raise JoiningError(
                "the ledger does not show the new address yet. More operators may need to sign "
                "(`tallystick proposal list`), or the other nodes are unreachable from here"
            )
        time.sleep(POLL_S)


def _install(
    file: JoinFile, identity: NodeIdentity, config: NodeConfig, place: NodeAddresses
) -> None:
    """Installs an approved move's certificate, and updates the settings and the key backup."""
    directory, old = config.directory, config.nodes[config.raft_id]
    key = identity.member.transport_identity
    if not is_valid_certificate(file.certificate, key, trusted_authorities(identity)):
        raise JoiningError("the certificate in the file is not signed by a CA that the node trusts")
    settings = tomlkit.parse(read_text(directory / CONFIG_FILE, error_type=InvalidArgument))
    own = settings.setdefault("nodes", {}).setdefault(str(config.raft_id), {})
    own["client"], own["peer"] = place.client, place.peer
    before = _addresses_by_listener(NodeAddresses(old.client, old.peer))
    after = _addresses_by_listener(place)
    for name in before.keys() & settings.keys():
        settings[name] = _listen_address(str(settings[name]), before[name], after[name])
    replace_file(identity.certificate_path, file.certificate)
    write_text(directory / CONFIG_FILE, settings.as_string())
    with suppress(OSError):  # a system service may be restricted to its own directory
        back_up_keys(directory)


def _addresses_by_listener(place: NodeAddresses) -> dict[str, str]:
    """Returns where each listener is reached. Two of the ports derive from the client port."""
    ports = node_ports({1: place})[1]
    return {
        "listen_client": place.client,
        "listen_peer": place.peer,
        "listen_links": f"{place.client.rpartition(':')[0]}:{ports.direct}",
        "listen_metrics": f"{METRICS_HOST}:{ports.metrics}",
    }


def _listen_address(listen: str, before: str, after: str) -> str:
    """Returns the address to listen on after a move. A mapped port stays as it is."""
    host, _, port = listen.rpartition(":")
    if port != before.rpartition(":")[2]:
        return listen
    new_host, _, new_port = after.rpartition(":")
    if is_loopback(parse_host(before)) and host == listen_host(before):
        return f"{listen_host(after)}:{new_port}"  # the node's own machine can keep using loopback
    return f"{new_host if listen == before else host}:{new_port}"
