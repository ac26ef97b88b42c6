"""The directory of `tallystick dev`: an ordinary cluster with one node, and a small market on it.

It can be stopped and started again, and `tallystick cluster` works on it like on any other. A file
of its own tells it from clusters that somebody else has made, which are left alone:

    DIR/dev.json        the API key, which the gateway stores only as a hash; mode 0600
    DIR/gateway/        the gateway's directory
"""

import fcntl
import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tallystick import Client, Signer, read_key_file
from tallystick.cli.commands.marketplace import carry_out
from tallystick.cli.support.options import session
from tallystick.errors import ConfigurationError
from tallystick.marketplace import PLAN_FILE, Plan
from tallystick.profile import FILE_NAME, KEYS_DIRECTORY, write_profile
from tallystick.texts.text_files import read_json, write_text
from tallystick_cluster import manage
from tallystick_cluster.layout import CLUSTER_FILE, ClusterLayout, create_cluster
from tallystick_cluster.ports import leave_taken_ports

SHOP: Final = "shop"
CUSTOMER: Final = "acme"
UNIT: Final = "USD"
_NOTES: Final = "dev.json"
_DECIMALS: Final = 9
_FUNDS: Final = 100 * 10**_DECIMALS
_PLAN: Final = Plan({}, {UNIT: _DECIMALS}, (SHOP,), (CUSTOMER,), {UNIT: _FUNDS})


@dataclass(frozen=True, slots=True)
class DevMarket:
    """A ledger whose node runs, with its provider and customer."""

    directory: Path

    @property
    def gateway(self) -> Path:
        """The gateway's directory."""
        return self.directory / "gateway"

    def owner(self, name: str) -> Signer:
        """Returns the OWNER key of `SHOP` or `CUSTOMER`."""
        return read_key_file(self.directory / KEYS_DIRECTORY / f"{name}.key").signer()

    def client(self) -> Client:
        """Returns a client that signs as the operator."""
        return Client.from_profile(self.directory)

    @property
    def api_key(self) -> str:
        """The customer's API key; empty before there is one."""
        return str(read_json(self.directory / _NOTES)["api_key"])

    def note(self, api_key: str) -> None:
        """Keeps the API key, so that programs go on working after a restart."""
        text = json.dumps({"api_key": api_key}) + "\n"
        write_text(self.directory / _NOTES, text, mode=0o600)


@contextmanager
def running(directory: Path) -> Iterator[DevMarket]:
    """Starts the ledger in a directory, makes it if it is not there, and stops it afterwards.

    Raises:
        ConfigurationError: Another ledger is there, or only a part of one, or it runs already.
        ClusterError: The node does not start.
    """
    place = DevMarket(directory)
    if (directory / CLUSTER_FILE).exists() and not (directory / _NOTES).exists():
        raise ConfigurationError(
            f"There is a ledger in {directory} that `tallystick dev` did not make.",
            advice="Name another directory: --dir.",
        )
    directory.mkdir(parents=True, exist_ok=True)
    with _alone(directory):
        layout = _layout(place)
        try:
            manage.start_all(layout)
            with session(directory, sends=True) as opened:
                carry_out(opened, _PLAN, directory / PLAN_FILE)
            yield place
        finally:
            manage.stop_nodes(ClusterLayout.open(directory))  # others may have joined


def _layout(place: DevMarket) -> ClusterLayout:
    directory = place.directory
    if (directory / CLUSTER_FILE).exists():
        leave_taken_ports(ClusterLayout.open(directory))
        return ClusterLayout.open(directory)
    if (directory / _NOTES).exists():
        raise ConfigurationError(
            f"The ledger in {directory} was not made to the end.", advice="Delete the directory."
        )
    place.note("")
    layout = create_cluster(directory, node_count=1, now_ns=time.time_ns())
    write_profile(directory / FILE_NAME, endpoints=tuple(layout.endpoints), key="keys/operator.key")
    return layout


@contextmanager
def _alone(directory: Path) -> Iterator[None]:
    """Keeps a second `tallystick dev` away, which would stop the nodes of the first."""
    with (directory / f".{_NOTES}.lock").open("a") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            raise ConfigurationError(
                f"`tallystick dev` runs in {directory} already.",
                advice="Use that one, or name another directory: --dir.",
            ) from error
        yield
