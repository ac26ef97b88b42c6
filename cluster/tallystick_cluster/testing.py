"""A pytest fixture that provides a running ledger and gateway.

Example:
    def test_request_is_billed(tallystick_ledger):
        client = OpenAI(base_url=tallystick_ledger.base_url, api_key=tallystick_ledger.api_key)
        ...
        with tallystick_ledger.client() as ledger:  # signs as the customer, acme
            assert ledger.accounts.balance("acme.USD") < 100 * 10**9

pytest discovers the fixture automatically. Outside pytest, use `running`. Both run `tallystick dev`
in a subprocess.
"""

import json
import secrets
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

import pytest

if TYPE_CHECKING:  # pytest imports this module on every run, even if the fixture is unused
    from tallystick import AsyncClient, Client, Customer

_PROGRAM: Final = "from tallystick_cli import main; main()"
_STOP_TIMEOUT_S: Final = 60.0
_CUSTOMERS: Final = "customers"
# As in `dev.directory`, which is slow to import.
_UNIT: Final = "USD"
_DECIMALS: Final = 9


@dataclass(frozen=True, slots=True)
class DevLedger:
    """A running ledger and gateway, with a seller `shop` and a customer `acme`.

    The customer starts with 100 USD.

    Attributes:
        base_url: The gateway's base URL, ending in `/v1`.
        api_key: The customer's API key.
        model: The model's name.
        directory: The ledger's directory, usable as a profile for commands and clients.
        console_url: The web console's URL, ending in `/console/`.
        login_links: A link that logs in once, for `customer`, `seller`, `provider` and `operator`.
        redemption_code: A code that tops up 10 USD.
    """

    base_url: str
    api_key: str
    model: str
    directory: Path
    console_url: str = ""
    login_links: dict[str, str] = field(default_factory=dict, hash=False)
    redemption_code: str = ""

    def client(self, key: "str | Customer" = "acme") -> "Client":
        """Creates a client that signs with the key `acme`, `shop`, `operator` or a provider's.

        For a result of `new_customer`, the client signs with that customer's OWNER key.
        """
        from tallystick import Client  # noqa: PLC0415 - see above

        return Client.from_profile(self.directory, key=self._find_key(key))

    def async_client(self, key: "str | Customer" = "acme") -> "AsyncClient":
        """Creates an asyncio client, with the same choice of keys as `client`."""
        from tallystick import AsyncClient  # noqa: PLC0415 - see above

        return AsyncClient.from_profile(self.directory, key=self._find_key(key))

    def new_customer(self, funds: int | str = "100 USD") -> "Customer":
        """Registers a customer with a USD account that no other test uses.

        It blocks for a moment, and can also be called from asynchronous tests.

        Args:
            funds: The account's balance, in minor units or as text. It can be 0.

        Returns:
            The account and its SPEND key. Pass the customer to `client` to sign as its owner.

        Raises:
            InvalidArgument: `funds` is not an amount of USD.
        """
        from tallystick.building.draft import require_amount  # noqa: PLC0415 - see above
        from tallystick.texts.amounts import parse_amount  # noqa: PLC0415

        if isinstance(funds, str):
            funds = parse_amount(funds, {_UNIT: _DECIMALS}).steps
        with ThreadPoolExecutor(1) as thread:  # `Client` warns in a thread with an event loop
            return thread.submit(self._onboard, require_amount(funds)).result()

    def _onboard(self, funds: int) -> "Customer":
        from tallystick.marketplace import TREASURY  # noqa: PLC0415 - see above

        home = self.directory / _CUSTOMERS / f"customer-{secrets.token_hex(8)}"
        with self.client("operator") as operator, self.client(TREASURY) as issuer:
            customer = operator.principals.onboard(home, _UNIT)
            if funds:
                issuer.units.issue(_UNIT, customer.account, funds)
        return customer

    def _find_key(self, key: "str | Customer") -> str | Path:
        from tallystick.resources.principals import OWNER_FILE, Customer  # noqa: PLC0415

        if isinstance(key, Customer):
            return self.directory / _CUSTOMERS / key.spender.name / OWNER_FILE
        return key

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Stops the node from responding, so that a connected client's payment times out.

        That payment raises `OutcomeUnknown`, and the node may still commit it afterwards.

        Raises:
            RuntimeError: The ledger is not running.
        """
        from tallystick_cluster.layout import ClusterLayout  # noqa: PLC0415 - see above
        from tallystick_cluster.manage import process_of  # noqa: PLC0415

        node = process_of(ClusterLayout.open(self.directory), 1)
        if node is None:
            raise RuntimeError(f"the ledger in {self.directory} is not running")
        node.suspend()
        try:
            yield
        finally:
            node.resume()


@contextmanager
def running(directory: Path | str, *options: str) -> Iterator[DevLedger]:
    """Runs `tallystick dev` in a subprocess for the duration of the `with` statement.

    In a new directory without `--sample-traffic`, the seller's rate card is in effect at once. To
    that end, the registrations and the card are dated three minutes back. Money moves at real time.

    Args:
        directory: The directory for the ledger's data.
        options: Additional command-line arguments, such as `--prices`, `prices.csv`.

    Raises:
        RuntimeError: The command failed to start. The reason is on standard error.
    """
    from tallystick_cluster.dev.sample_clock import adjustable_clock  # noqa: PLC0415 - see above

    command = ["dev", "--json", "--port", "0", "--dir", str(directory), *options]
    program = [sys.executable, "-c", _PROGRAM, *command]
    with (
        adjustable_clock() as environment,
        subprocess.Popen(program, env=environment, stdout=subprocess.PIPE, text=True) as process,
    ):
        try:
            line = process.stdout.readline() if process.stdout else ""
            said = json.loads(line or "{}")
            if "base_url" not in said:
                raise RuntimeError(f"tallystick dev did not start: {line}")
            yield DevLedger(directory=Path(said.pop("dir")), **said)
        finally:
            process.terminate()
            try:
                process.wait(_STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()


@pytest.fixture(scope="session")
def tallystick_ledger(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevLedger]:
    """Provides one running ledger and gateway for the whole test session."""
    with running(tmp_path_factory.mktemp("tallystick")) as ledger:
        yield ledger
