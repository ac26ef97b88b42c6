"""The directory and one-node ledger of `tallystick dev`. A shop's directory extends it.

The directory is an ordinary cluster, so it can be restarted and managed with `tallystick cluster`.
`dev.json` or `shop.json` says which command created it; other clusters are never modified.

    DIR/dev.json        the API key, which the gateway stores only as a hash, and the accounts of
                        the providers that this command added; mode 0600
    DIR/gateway/        the gateway's directory
"""

import json
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from tallystick import (
    Client,
    KeyFile,
    Scope,
    Signer,
    SigningKey,
    new_key_file,
    read_key_file,
    write_key_file,
)
from tallystick.environment import MACHINE
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.marketplace import JOURNAL_SUFFIX, MARKET, PLAN_FILE, TREASURY, Journal, Plan
from tallystick.profile import KEYS_DIRECTORY
from tallystick.texts.address_book import load_book
from tallystick.texts.text_files import locked, read_json, write_text
from tallystick_admin.file_names import AUTHORITY_DIRECTORY
from tallystick_cli.commands.marketplace import apply_plan
from tallystick_cli.commands.rules.upgrading import upgrade_to_newest
from tallystick_cli.support.options import session
from tallystick_cluster import manage
from tallystick_cluster.layout import CLUSTER_FILE, ClusterLayout, create_cluster
from tallystick_cluster.port_reassignment import reassign_taken_ports

SHOP: Final = "shop"
CUSTOMER: Final = "acme"
UNIT: Final = "USD"
RESERVED_NAMES: Final = (SHOP, CUSTOMER, MARKET, TREASURY, "operator")
DECIMALS: Final = 9
USD: Final[int] = 10**DECIMALS  # in minor units
_FUNDS: Final = 100 * USD
_PLAN: Final = Plan({}, {UNIT: DECIMALS}, (SHOP,), (CUSTOMER,), {UNIT: _FUNDS})


@dataclass(frozen=True, slots=True)
class DevMarket:
    """The files of a `tallystick dev` directory, which has sellers and one customer."""

    directory: Path
    command: str = "dev"

    @property
    def notes(self) -> Path:
        return self.directory / f"{self.command}.json"

    @property
    def gateway(self) -> Path:
        return self.directory / "gateway"

    def key_file(self, name: str) -> Path:
        return self.directory / KEYS_DIRECTORY / f"{name}.key"

    def owner(self, name: str) -> Signer:
        return read_key_file(self.key_file(name)).signer()

    def register(self, client: Client, name: str) -> Signer:
        """Registers a principal with a key file and a name, unless an earlier start has."""
        if not self.key_file(name).exists():
            key, book = SigningKey(MACHINE.random_bytes(32)), load_book(self.directory)
            book.principals[name] = client.principals.register(key).id
            book.save(replace=True)  # an interrupted start may have left the name
            write_key_file(self.key_file(name), KeyFile(key, book.principals[name], name))
        return self.owner(name)

    def add_register_key(self, client: Client) -> Path:
        """Lets the gateway add customers. Returns the value for its setting `register_key`."""
        if not (path := self.gateway / "register.key").exists():
            made = new_key_file(MACHINE.random_bytes(32), "register", client.principal)
            client.keys.add(made.key, Scope.REGISTER)
            write_key_file(path, made)
        return Path(path.name)

    def client(self) -> Client:
        """Creates a client that signs as the operator."""
        return Client.from_profile(self.directory)

    @property
    def api_key(self) -> str:
        """The customer's API key for the gateway, or "" if none has been issued yet."""
        return str(self.load_state()["api_key"])

    @property
    def provider_accounts(self) -> list[str]:
        """The accounts of the providers that `tallystick dev` has added to the gateway."""
        return list(self.load_state().get("provider_accounts", ()))

    @property
    def has_sample_traffic(self) -> bool:
        return bool(self.load_state().get("has_sample_traffic"))

    def save_state(self, **values: object) -> None:
        """Saves values for later starts."""
        text = json.dumps(self.load_state() | values) + "\n"
        write_text(self.notes, text, mode=0o600)

    def register_providers(self, names: tuple[str, ...]) -> None:
        """Registers a principal for each name, unless an earlier start has.

        Raises:
            InvalidArgument: A name belongs to another principal or key.
        """
        plan = self.directory / PLAN_FILE
        steps = Journal.load(plan.with_name(f"{plan.stem}{JOURNAL_SUFFIX}")).steps
        for name in (each for each in names if f"principal {each}" not in steps):
            path = self.key_file(name)
            if path.exists() and read_key_file(path).principal is not None:
                raise InvalidArgument(
                    f"Cannot add the provider {name}: {path} already exists.",
                    advice="Choose another name with --provider, or another --dir.",
                )
        if names:
            with session(self.directory, sends=True) as opened:
                apply_plan(opened, Plan({}, {}, names, (), {}), plan)

    def upgrade_rules(self) -> None:
        """Gives the ledger of an earlier release the newest rules, unless it needs a quorum."""
        with session(self.directory, sends=True, yes=True) as opened, suppress(InvalidArgument):
            upgrade_to_newest(opened)

    def set_up_parties(self, *, with_funds: bool = True) -> None:
        """Registers the unit, the seller and the customer, unless an earlier start has."""
        plan = _PLAN if with_funds else replace(_PLAN, budgets={})
        with session(self.directory, sends=True) as opened:
            apply_plan(opened, plan, self.directory / PLAN_FILE)

    def load_state(self) -> dict[str, Any]:
        path = self.notes
        return dict(read_json(path)) if path.exists() else {}


@contextmanager
def running_ledger(directory: Path, *, with_funds: bool = True) -> Iterator[DevMarket]:
    """Starts the development ledger, creating it if needed, and stops it on exit.

    Without `with_funds`, the customer gets no money until `DevMarket.set_up_parties` is called.

    Raises:
        ConfigurationError: The directory holds a foreign or incomplete ledger, or is in use.
        ClusterError: The node failed to start.
    """
    place = DevMarket(directory)
    if (directory / CLUSTER_FILE).exists() and not place.notes.exists():
        raise ConfigurationError(
            f"{directory} contains a ledger that was not created by `tallystick {place.command}`.",
            advice="Choose another directory with --dir.",
        )
    with lock_directory(place):
        layout = _layout(place)
        try:
            manage.start_all(layout)
            place.upgrade_rules()
            place.set_up_parties(with_funds=with_funds)
            yield place
        finally:
            # reopen the layout: nodes may have been added
            manage.stop_nodes(ClusterLayout.open(directory))


def _layout(place: DevMarket) -> ClusterLayout:
    directory = place.directory
    if (directory / CLUSTER_FILE).exists():
        reassign_taken_ports(ClusterLayout.open(directory))
        return ClusterLayout.open(directory)
    if place.notes.exists() or (directory / AUTHORITY_DIRECTORY).exists():
        raise ConfigurationError(
            f"The ledger in {directory} is incomplete: {CLUSTER_FILE} was lost, or its setup was "
            "interrupted.",
            advice=f"Keep the directory, which may contain keys. Copy {CLUSTER_FILE} and the files "
            "beside it from a backup, or start a new ledger with another --dir.",
        )
    place.save_state(api_key="")
    return create_cluster(directory, node_count=1, now_ns=time.time_ns())


@contextmanager
def lock_directory(place: DevMarket) -> Iterator[None]:
    """Creates and locks the directory, failing if another instance is using it.

    A second instance would otherwise stop the first one's nodes on exit.
    """
    place.directory.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        try:
            stack.enter_context(locked(place.notes, wait=False))
        except BlockingIOError as error:
            raise ConfigurationError(
                f"`tallystick {place.command}` is already running in {place.directory}.",
                advice="Use that instance, or choose another directory with --dir.",
            ) from error
        yield
