"""Writes the settings of a node that will run as a process."""

from tests.node.replica_tools import Node

from tallystick_cluster.layout import free_addresses


def write_settings(node: Node, *more: str) -> None:
    """Writes node.toml as `node init` does."""
    (client,) = free_addresses(1)
    lines = [
        f"raft_id = {node.raft_id}",
        f'listen_client = "{client}"',
        f'listen_peer = "{node.cluster.addresses[node.raft_id].peer}"',
    ]
    for raft_id, address in node.cluster.addresses.items():
        lines += [f"[nodes.{raft_id}]", f'peer = "{address.peer}"', 'client = "127.0.0.1:1"']
    (node.directory / "node.toml").write_text("\n".join([*lines, *more]) + "\n")
