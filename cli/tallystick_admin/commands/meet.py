"""`tallystick node meet`: gives a stopped node the cluster's current membership.

This is needed if all peers that a node knew were replaced while it was offline. The new nodes
already know it, so it only needs to learn their identities. This cannot override what the node's
own log says about a member (tallystick_node/peers/connections.py).
"""

from pathlib import Path
from typing import Annotated

import typer

from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.join_steps import load_ledger_info
from tallystick_cli.support.options import Options
from tallystick_node.config import NodeConfig
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import RemovedError, WrongStoreError
from tallystick_node.peers.identity import NODES_FILE, NodeIdentity


def meet(
    options: Options,
    directory: Annotated[Path, typer.Argument(help="Directory of the stopped node.")],
) -> None:
    """Give a stopped node the current membership. Use this if all the peers that it knows have left
    the cluster.
    """
    with command_errors(directory), options.session() as opened:
        genesis, _, membership = load_ledger_info(opened)
        identity = NodeIdentity.load(directory, NodeConfig.load(directory).raft_id)
        if identity.genesis != genesis:
            raise WrongStoreError(f"{directory} belongs to another ledger")
        if identity.raft_id not in membership.members:
            raise RemovedError(identity.raft_id)
        replace_file(directory / NODES_FILE, membership.rows)
    others = sorted(membership.others(identity.raft_id))
    options.report(
        {"raft_id": identity.raft_id, "others": others},
        f"Node {identity.raft_id} will find the nodes {', '.join(map(str, others))}. Start it.",
    )
