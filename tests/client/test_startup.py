"""A program imports only what it uses, and never on an event loop. Each runs in a new process."""

import subprocess
import sys

import pytest
from tests.apps.gateway import processes
from tests.campaign import operator_actions

pytestmark = [pytest.mark.thorough, pytest.mark.cluster]

PRELUDE = """
import asyncio, os, sys
from pathlib import Path
import tallystick as ts

def loaded(names):
    return [name for name in names.split() if name in sys.modules]

class LoopWatch:
    imported = []

    def find_spec(self, name, *_):
        if asyncio._get_running_loop():
            self.imported.append(name)

sys.meta_path.insert(0, LoopWatch())
"""
UNUSED = """
unused = loaded(
    "pydantic_settings rich h11 tallystick.async_client "
    "tallystick.prices tallystick.reading.changes tallystick.resources.holds"
)
assert not unused, unused
"""
# The blocking client runs this without `async` and `await`.
SCENARIO = """
async def main():
    async with Client.from_profile(key="ann") as client, Client.from_profile() as operator:
        for _ in range(20):
            paid = await client.payments.transfer("ann.eur", "ben.eur", 1)
        draft = client.draft()
        draft.add(ts.Transfer(b"a" * 16, b"b" * 16, 1))
        try:
            await client.submit(draft.seal().envelope.replace(b"a" * 16, b"c" * 16))
        except ts.InvalidEnvelope:
            pass
        try:
            await client.payments.transfer("ann.eur", "ben.eur", 10**20)
        except ts.InsufficientFunds:
            pass
        assert [each async for each in client.history("ann.eur")]
        await client.history.restore_since(0)
        await client.proofs.receipt("ann.eur", paid.sequence)
        ben = ts.read_key_file(Path("keys/ben.key")).signer()
        async with client.holds.reserve("ann.eur", "ben.eur", 5, payee=ben) as hold:
            await hold.capture(2)
        await client.cards.compare("input=1")
        await operator.principals.onboard(os.urandom(4).hex(), "EUR", daily_limit=5)
        for group in ("keys", "limits", "mandates", "claims", "disputes", "grants"):
            await getattr(client, group)()
"""
MOCKS = """
from unittest.mock import create_autospec, patch
from tallystick.resources.accounts import Accounts

with patch.object(ts.Client, "holds") as holds:
    assert ts.Client.from_profile().holds is holds
with patch("tallystick.Client.payments.transfer", return_value=7):
    assert ts.Client.from_profile().payments.transfer() == 7
with patch.object(Accounts, "balance"):
    ts.Client.accounts
with ts.Client.from_profile(key="ann") as client:  # no mock has outlived its block
    assert client.payments.transfer("ann.eur", "ben.eur", 1).ok
    assert client.accounts.balance("ann.eur") > 0
    assert client.holds is client.holds and type(client.holds) is ts.Client.holds

mock = create_autospec(ts.Client, instance=True)
mock.holds.capture("hold", 1), mock.cards.end("card")
for wrong in (mock.holds.capture, mock.accounts.balance, lambda: mock.cards.end(seller="shop")):
    try:
        wrong()
    except TypeError:
        continue
    raise AssertionError(wrong)
"""
THREADS = """
import itertools, threading, time
from concurrent.futures import ThreadPoolExecutor

class SlowImports:
    threads = []

    def find_spec(self, name, *_):
        if name.startswith("tallystick"):
            self.threads.append(threading.get_ident())
            time.sleep(0.002)

with ts.Client.from_profile(key="ann") as client, ThreadPoolExecutor(12) as threads:
    names = ["holds", "bridges", "price_lists", "cards"] * 3
    sys.meta_path.insert(0, SlowImports())
    assert len({*threads.map(lambda name: getattr(client, name), names)}) == 4
    assert len([*itertools.groupby(SlowImports.threads)]) <= 4  # one group after another
"""


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    home = tmp_path_factory.mktemp("startup") / "ledger"

    def run_program(text):
        command = [sys.executable, "-c", PRELUDE + text]
        done = subprocess.run(command, cwd=home, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    with processes.ledger(home, 1):
        for line in (
            "principal new ann ben",
            "unit new EUR --issuer ann",
            "account open ann --unit EUR",
            "account open ben --unit EUR",
            "issue ann.eur 5 EUR -k ann",
        ):
            operator_actions.run(*line.split(), "--profile", home)
        yield run_program


def test_a_payment_imports_no_other_feature(run):
    run('ts.Client.from_profile(key="ann").payments.transfer("ann.eur", "ben.eur", 1)' + UNUSED)


def test_a_command_imports_no_other_feature(run):
    show = 'app("account show ann.eur -k ann".split(), standalone_mode=False)'
    run(f"from tallystick_cli import app; {show}{UNUSED}")


@pytest.mark.extended
@pytest.mark.parametrize("client", ["Client", "AsyncClient"])
def test_no_event_loop_imports_a_module(run, client):
    program = f"{SCENARIO}asyncio.run(main())"
    if client == "Client":
        program = SCENARIO.replace("async ", "").replace("await ", "") + "main()"
    run(f"Client = ts.{client}{program}\nassert not LoopWatch.imported, LoopWatch.imported")


@pytest.mark.extended
def test_mocks_find_the_groups_before_their_first_use(run):
    run(MOCKS)


@pytest.mark.extended
def test_threads_can_be_the_first_to_use_a_group(run):
    run(THREADS)


@pytest.mark.extended
@pytest.mark.parametrize(
    "command", ["tallystick_node.__main__ missing", "tallystick_cli node run missing"]
)
def test_a_node_does_not_import_rich(run, command):
    run(f"""
import contextlib, importlib
sys.argv = {command.split()}
with contextlib.suppress(SystemExit):
    importlib.import_module(sys.argv[0]).main()
assert loaded("tallystick_node.app rich") == ["tallystick_node.app"]
import rich
""")
