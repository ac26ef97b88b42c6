"""The plugin through which the commands act on a node of a local cluster.

In production, an operator signs, and restarts the node. For a local cluster, the command does both.
The plugin is loaded only for a directory that belongs to one.
"""

import pkgutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol, cast

from tallystick.errors.missing_extras import not_installed
from tallystick.profile import CLUSTER_FILE
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1.ledger_pb2 import GetStatusResponse

if TYPE_CHECKING:  # `tallystick genesis` works without the node extra
    from tallystick_admin.backup.archive.files import Backup

_PLUGIN: Final = "tallystick_cluster.admin_plugin:Plugin"


@dataclass(frozen=True, slots=True)
class CatchUpResult:
    """The result of a node's catch-up: the number of reachable nodes, and how many log entries and
    bytes the node copied.
    """

    nodes: int
    entries: int
    size_bytes: int


class LocalCluster(Protocol):
    """The local cluster in `directory`."""

    directory: Path

    def __init__(self, directory: Path) -> None: ...

    def create(self, terms: GenesisParameters) -> Genesis:
        """Creates a cluster of three nodes, without starting it."""

    def operator_key(self) -> SigningKey: ...

    def statuses(self) -> list[GetStatusResponse]:
        """Returns the status of each reachable node, most up-to-date first."""

    def sync_after_move(self, raft_id: int) -> None:
        """Records a node's new address, and restarts the node if it runs."""

    def sync_after_restore(self, backup: "Backup") -> None:
        """Resets the cluster's own files to the membership of a backup of its ledger."""

    def wait_for_new_keys(self, raft_id: int, join_file: Path) -> bool:
        """Waits for a node to switch to its new keys. Returns False if it is not running."""

    def catch_up(self, raft_id: int, on_copied: Callable[[int, int], None]) -> CatchUpResult:
        """Starts a recovered node and waits until it has caught up and can vote again.

        `on_copied` is called periodically with the copied and the total number of entries.

        Raises:
            ClusterError: The node is already running, or its process exited.
        """


def local_cluster(directory: Path, needed_by: str = "A cluster on this machine") -> LocalCluster:
    """Loads the plugin. Raises ConfigurationError if the `cluster` extra is not installed."""
    try:
        return cast("LocalCluster", pkgutil.resolve_name(_PLUGIN)(directory))
    except ModuleNotFoundError as error:
        raise not_installed(needed_by, error, "cluster") from error


def find_local_cluster(node: Path) -> LocalCluster | None:
    """Returns the local cluster that a node directory belongs to, or None."""
    directory = node.resolve().parent
    return local_cluster(directory) if (directory / CLUSTER_FILE).exists() else None
