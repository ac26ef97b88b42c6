"""Assigns new ports to a stopped local cluster if other programs now use its old ones."""

import json
import socket
from dataclasses import asdict
from typing import Final

from tallystick.profile import FILE_NAME
from tallystick.texts.text_files import write_text
from tallystick_cluster.layout import CLUSTER_FILE, ClusterLayout, free_addresses, public_address
from tallystick_cluster.manage import process_of
from tallystick_node.admin.key_backup import key_backup_path
from tallystick_node.config import CONFIG_FILE

_ADDRESSES: Final = ("client", "peer", "metrics")


def reassign_taken_ports(layout: ClusterLayout) -> dict[str, str]:
    """Replaces occupied ports in a stopped cluster, and maps old addresses to new.

    Does nothing while any node is running, because that node would not see the change. A node
    that other machines use keeps its ports.

    Raises:
        ClusterError: There are not enough free ports.
        OSError: A file cannot be read or written.
    """
    if any(process_of(layout, node.raft_id) is not None for node in layout.nodes):
        return {}
    private = [node for node in layout.nodes if public_address(layout, node) is None]
    used = [asdict(node)[name] for node in private for name in _ADDRESSES]
    taken = [address for address in used if is_taken(address)]
    moved = dict(zip(taken, free_addresses(len(taken)), strict=True))
    directories = [layout.node_directory(node.raft_id) for node in layout.nodes]
    nodes = [each / CONFIG_FILE for node in directories for each in (node, key_backup_path(node))]
    # Write cluster.json last, so that a retry after an interruption finds the same ports in use.
    for path in (*nodes, layout.directory / FILE_NAME, layout.directory / CLUSTER_FILE):
        if moved and path.exists():
            text = path.read_text(encoding="utf-8")
            for old, new in moved.items():
                text = text.replace(json.dumps(old), json.dumps(new))
            write_text(path, text)
    return moved


def is_taken(address: str) -> bool:
    """Returns whether an address is in use, by trying to bind to it."""
    host, _, port = address.rpartition(":")
    with socket.socket() as probe:
        # Use SO_REUSEADDR as nodes do, so that their old connections do not block the port.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, int(port)))
        except OSError:
            return True
    return False
