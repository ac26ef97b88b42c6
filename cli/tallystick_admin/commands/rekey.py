"""`tallystick node rekey`: rotates a node's keys.

For a local cluster, the command does everything. Otherwise it writes a file for an operator to
approve, as when a node joins (admit.py).
"""

import shutil
import time
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from tallystick.texts.text_files import write_text
from tallystick_admin.addresses import NodeAddresses
from tallystick_admin.commands.admit import sign
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.join_steps import make_keys
from tallystick_admin.local_cluster import find_local_cluster
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import Report
from tallystick_ledger.records import NodeOperation
from tallystick_node.admin.join import JOINING_FILE, VALID_NS, JoinFile
from tallystick_node.admin.key_rotation import NEXT_DIRECTORY
from tallystick_node.config import NodeConfig
from tallystick_node.errors import JoiningError
from tallystick_node.peers.certificates import current_certificate, trusted_authorities
from tallystick_node.peers.identity import NodeIdentity


def rekey(
    directory: Annotated[Path, typer.Argument(help="Data directory of the node.")],
    as_json: Annotated[
        bool, typer.Option("--json", help="Print the result as one JSON object.")
    ] = False,
) -> None:
    """Replace a node's keys, for example after a compromise. The node can stay running.

    Send the resulting file to an operator, who approves it with `tallystick node admit`.
    """
    local = find_local_cluster(directory)
    path = directory / NEXT_DIRECTORY / JOINING_FILE
    with command_errors(directory):
        file = _stage_new_keys(directory)
        if local is not None:
            operator = Options(profile=local.directory)
            if sign(operator, path, file.fingerprint, rekey=file.raft_id).missing:
                raise JoiningError(
                    "more operators must sign the key change: see `tallystick proposal list`"
                )
            is_running = local.wait_for_new_keys(file.raft_id, path)
            done = "has new keys" if is_running else "takes its new keys when it starts"
            Report({"raft_id": file.raft_id}, f"Node {file.raft_id} {done}.").print(as_json=as_json)
            return
    Report(
        {"raft_id": file.raft_id, "file": str(path), "fingerprint": file.fingerprint},
        f"Send {path} to an operator, and share the fingerprint over a separate channel, such as "
        "by telephone. A running node then switches keys by itself. Otherwise, replace the "
        "file with the one that you get back.",
        [("fingerprint", file.fingerprint)],
    ).print(as_json=as_json)


def _stage_new_keys(directory: Path) -> JoinFile:
    """Creates the node's replacement keys and the join file for their approval, or reuses those
    from an unfinished rotation.
    """
    config = NodeConfig.load(directory)
    identity = NodeIdentity.load(directory, config.raft_id)
    path = directory / NEXT_DIRECTORY / JOINING_FILE
    if path.exists():
        return JoinFile.parse(path.read_text(encoding="utf-8", errors="replace"))
    if path.parent.exists():
        shutil.rmtree(path.parent)  # left over from an interrupted run
    own = config.nodes[config.raft_id]
    until_ns = time.time_ns() + VALID_NS
    file = JoinFile(identity.genesis, config.raft_id, until_ns, b"", trusted_authorities(identity))
    file = replace(file, former_certificate=current_certificate(identity))
    answer = make_keys(file, path.parent, NodeAddresses(own.client, own.peer), NodeOperation.CHANGE)
    write_text(path, answer.text)
    return answer
