"""A real node that forgets idempotency keys after one second, and a gateway with a float."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
import pytest_asyncio
from tests.gateway import postgresql, processes
from tests.gateway.processes import SHOP, whose
from tests.gateway.replica_processes import SECRET

from tallystick import AccountId, AsyncClient, Client, ReferenceUsed, Signer, SigningKey
from tallystick.environment import MACHINE
from tallystick.keys.keyfile import KeyFile, write_key_file
from tallystick_admin.genesis_parameters import GenesisParameters
from tallystick_gateway import Settings
from tallystick_gateway.settings import FILE_NAME, as_toml
from tallystick_gateway.store.database import URL_VARIABLE, Database
from tallystick_gateway.store.encryption import SECRET_VARIABLE
from tallystick_gateway.top_up import TopUps, open_float

USD = 10**9
FLOAT, DAILY = 100 * USD, 150 * USD


class _ShortWindow(GenesisParameters):
    def genesis(self, *arguments, **more):
        return replace(super().genesis(*arguments, **more), reference_window_ns=10**9)


@pytest.fixture(scope="module")
def home(tmp_path_factory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("top-up") / "ledger"
    with pytest.MonkeyPatch().context() as patched:
        patched.setattr(processes, "GenesisParameters", _ShortWindow)
        with processes.ledger(directory, 1):
            patched.undo()
            yield directory


@pytest.fixture(scope="module")
def server() -> Iterator[postgresql.PostgreSQL]:
    with postgresql.running() as running:
        yield running


@pytest.fixture
def kind() -> str:
    """The kind of database. `on_both` overrides it."""
    return "sqlite"


on_both = pytest.mark.parametrize("kind", ["sqlite", "postgresql"])


@pytest.fixture
def database(kind, tmp_path, request, monkeypatch) -> Iterator[Database]:
    monkeypatch.setenv(SECRET_VARIABLE, SECRET)
    (tmp_path / "gateway").mkdir()
    if kind == "postgresql":
        monkeypatch.setenv(URL_VARIABLE, request.getfixturevalue("server").create_database())
    with closing(Database(tmp_path / "gateway")) as opened:
        yield opened


@dataclass
class Shop:
    """`issuer` also owns the customers' accounts, so that it can read them."""

    client: AsyncClient
    issuer: Signer
    float_owner: Signer
    settings: Settings
    database: Database

    @property
    def top_ups(self) -> TopUps:
        return TopUps(self.client, self.database, self.settings)

    async def account(self) -> AccountId:
        return (await self.client.accounts.open("USD", signer=self.issuer)).id

    async def balance(self, account: AccountId) -> int:
        return (await self.client.accounts.get(account, signer=self.issuer)).available

    async def fill(self, amount: int) -> None:
        account = self.settings.top_up.account
        await self.client.units.issue("USD", account, amount, signer=self.issuer)

    async def forget_keys(self) -> None:
        """Waits until the ledger has forgotten all idempotency keys that were used so far."""
        account = await self.account()
        options = {"idempotency_key": account.hex(), "signer": self.issuer}
        await self.client.units.issue("USD", account, 1, **options)
        while True:
            await asyncio.sleep(0.2)
            try:
                await self.client.units.issue("USD", account, 1, **options)
            except ReferenceUsed:
                continue
            return

    def configure(self, **changes) -> None:
        values = self.settings.model_dump(exclude_unset=True) | changes
        self.settings = Settings.model_validate(values)
        (self.settings.directory / FILE_NAME).write_text(as_toml(self.settings))


@pytest_asyncio.fixture
async def shop(home: Path, database: Database) -> AsyncIterator[Shop]:
    directory, issuer = database.directory, Signer(SHOP, whose(home, "shop"))
    key = SigningKey(MACHINE.random_bytes(32))
    write_key_file(directory / "meter.key", KeyFile(SHOP, issuer.principal))

    def create() -> tuple[Signer, Settings]:
        with Client.from_profile(home) as client:
            owner = Signer(key, client.principals.register(key).id)
            return owner, Settings(
                directory=directory,
                profile=home,
                unit="USD",
                account=client.accounts.open("USD", signer=issuer).id.hex(),
                listen="127.0.0.1:0",
                commission="0",
                top_up=open_float(client, directory, owner=owner, unit="USD", daily_limit=DAILY),
            )

    async with AsyncClient.from_profile(home) as client:
        made = Shop(client, issuer, *await asyncio.to_thread(create), database)
        made.configure()
        await made.fill(FLOAT)
        yield made
