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
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

import pytest

if TYPE_CHECKING:  # pytest imports this module on every run, even if the fixture is unused
    from tallystick import Client

_PROGRAM: Final = "from tallystick_cli import main; main()"
_STOP_TIMEOUT_S: Final = 60.0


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

    def client(self, key: str = "acme") -> "Client":
        """Creates a client that signs with the key `acme`, `shop`, `operator` or a provider's."""
        from tallystick import Client  # noqa: PLC0415 - see above

        return Client.from_profile(self.directory, key=key)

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

    Args:
        directory: The directory for the ledger's data.
        options: Additional command-line arguments, such as `--prices`, `prices.csv`.

    Raises:
        RuntimeError: The command failed to start. The reason is on standard error.
    """
    command = ["dev", "--json", "--port", "0", "--dir", str(directory), *options]
    with subprocess.Popen(
        [sys.executable, "-c", _PROGRAM, *command], stdout=subprocess.PIPE, text=True
    ) as process:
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
