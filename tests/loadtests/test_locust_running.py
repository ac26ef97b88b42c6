"""Runs Locust against a ledger and a gateway that are already running."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tallystick import Client, Signer, SigningKey
from tallystick_cluster import testing
from tallystick_loadtests.errors import InvalidRunError, WrongMoneyError
from tallystick_loadtests.swarm import charges
from tallystick_loadtests.swarm.directory import DIRECTORY_VARIABLE, LoadDirectory
from tallystick_loadtests.swarm.envelope_pool import single_pool
from tallystick_loadtests.swarm.money import BalanceChanges, Capture, SentEvent, verify_balances
from tallystick_loadtests.swarm.run import prepare_ledger

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

FILES = Path(__file__).parents[2] / "loadtests"


@pytest.fixture(scope="module")
def ledger(tmp_path_factory: pytest.TempPathFactory) -> Iterator[testing.DevLedger]:
    with testing.running(tmp_path_factory.mktemp("ledger")) as running:
        yield running


def _locust(
    directory: Path, file: str, *options: object, **variables: str
) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "locust", "-f", FILES / file, "--headless", "--only-summary"]
    return subprocess.run(
        [*map(str, (*command, "-u", 3, "-r", 3, "-t", "1s", *options))],
        check=False,
        cwd=directory,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=150,
    )


def test_the_host_is_a_profile_and_the_rate_excludes_signing(
    ledger: testing.DevLedger, tmp_path: Path
) -> None:
    home = ledger.directory
    with ledger.client() as client:
        before = client.status().next_sequence
        profile = tmp_path / "tallystick.toml"
        profile.write_text(
            f'endpoints = {json.dumps(client.endpoints)}\nca = "{home}/ca.pem"\n'
            f'genesis = "{home}/genesis.bin"\nkey = "{home}/keys/operator.key"\n'
        )
        # This listener runs after the one that signs.
        (tmp_path / "clock.py").write_text(
            "import locust\n"
            "@locust.events.test_start.add_listener\n"
            "def note(environment, **_):\n"
            "    print(environment.stats.total.start_time >= environment.load.started_at)\n"
        )
        files = f"locustfile.py,{tmp_path}/clock.py"
        options = (
            "-H",
            profile,
            "--singles",
            1_000,
            "--bulks",
            2,
            "--bulk-users",
            1,
            "--consumers",
            1,
        )
        done = _locust(tmp_path, files, *options)
        assert done.returncode == 0, done.stderr
        assert done.stdout.splitlines()[0] == "True"
        assert "all 160 balances match" in done.stderr
        assert client.status().next_sequence > before + 8_190
    assert not list(tmp_path.glob("tallystick-locust-*"))


def test_a_host_that_is_an_address_is_refused(tmp_path: Path) -> None:
    done = _locust(tmp_path, "locustfile.py", "-H", "127.0.0.1:7401")
    assert (done.returncode, list(tmp_path.iterdir())) == (1, [])
    assert "invalid -H 127.0.0.1:7401: expected the path of a profile" in done.stderr


def test_a_payment_that_no_user_made_fails_the_run(
    ledger: testing.DevLedger, tmp_path: Path
) -> None:
    load = prepare_ledger(ledger.directory, None, tmp_path / "load", payers=1, accounts_each=3)
    pool = single_pool(load.population)
    sent, unsent = pool.take(), pool.take()
    (party,) = load.population.parties
    with ledger.client() as client:
        client.submit(sent)
        BalanceChanges(undecided={sent, unsent}).write(load.path)
        assert verify_balances(load) == verify_balances(LoadDirectory.open(load.path)) == 3
        signer = Signer(SigningKey(party.seed), party.principal)
        client.payments.transfer(*party.account_ids[:2], 1, signer=signer)
    options = ("--singles", 100, "--bulks", 0, "--bulk-users", 0)
    done = _locust(tmp_path, "locustfile.py", *options, **{DIRECTORY_VARIABLE: str(load.path)})
    assert done.returncode == 1
    assert "2 of 3 balances differ" in done.stderr
    assert '{"BulkUser": 0, "ConsumerUser": 0, "TransferUser": 3, "UsageUser": 0}' in done.stderr


def test_a_hold_decides_a_capture_without_an_outcome(
    ledger: testing.DevLedger, tmp_path: Path
) -> None:
    load = prepare_ledger(ledger.directory, None, tmp_path / "load", payers=1, accounts_each=2)
    (party,) = load.population.parties
    signer, accounts = Signer(SigningKey(party.seed), party.principal), party.account_ids
    with ledger.client() as client:
        holds = [client.holds.reserve(*accounts, 10, signer=signer, payee=signer) for _ in "ab"]
        holds[0].capture(7, final=True)
        BalanceChanges(captures={each.id: Capture(*accounts, 7) for each in holds}).write(load.path)
        assert verify_balances(load) == 2


def test_usage_users_charge_each_event_once(ledger: testing.DevLedger, tmp_path: Path) -> None:
    """Slow, because a card needs a minute's notice."""
    load = prepare_ledger(ledger.directory, None, tmp_path / "load", payers=1, accounts_each=3)
    options = ("--singles", 0, "--bulks", 0, "--json", "UsageUser")
    done = _locust(tmp_path, "locustfile.py", *options, **{DIRECTORY_VARIABLE: str(load.path)})
    assert done.returncode == 0, done.stderr
    assert "all 3 balances match" in done.stderr
    assert {each["name"] for each in json.loads(done.stdout)} - {"interrupted"} == {"events"}
    account = load.population.parties[0].account_ids[0].hex()
    paid, unsent = (SentEvent(key, account, "gpu-0", 5, time.time_ns()) for key in "ab")
    with ledger.client() as client:
        BalanceChanges().charge(client, load.population.parties[0], [paid])
    BalanceChanges(events={paid, unsent}).write(load.path)
    assert verify_balances(load) == 3


def test_a_running_ledger_gets_no_bulk_user_and_a_run_without_requests_fails(
    ledger: testing.DevLedger, tmp_path: Path
) -> None:
    (tmp_path / "idle.py").write_text(
        "import locust, time\nlocust.User.on_start = lambda _: time.sleep(600)\n"
    )
    options = ("-H", ledger.directory, "--singles", 0, "--bulks", 0)
    done = _locust(tmp_path, f"locustfile.py,{tmp_path}/idle.py", *options)
    assert '{"BulkUser": 0, "ConsumerUser": 0, "TransferUser": 3, "UsageUser": 0}' in done.stderr
    assert done.returncode == 1
    assert "no request was completed" in done.stderr
    assert not list(tmp_path.glob("tallystick-locust-*"))


def test_paid_streams_are_checked_against_the_ledger(
    ledger: testing.DevLedger, tmp_path: Path
) -> None:
    options = ("-H", ledger.base_url, "--model", ledger.model, "--account", "acme.USD")
    options += ("--ledger", ledger.directory, "--key", "acme")
    with ledger.client() as client:
        since, before = charges.begin(client, "acme.USD"), client.accounts.balance("acme.USD")
        done = _locust(tmp_path, "gateway_locustfile.py", *options, LOCUST_API_KEY=ledger.api_key)
        assert done.returncode == 0, done.stderr
        spent = before - client.accounts.balance("acme.USD")
        assert spent > 0
        assert f"The run cost {client.write_amount(spent, 'USD')}" in done.stderr
        assert "first token" in done.stderr
        assert ledger.api_key not in done.stdout + done.stderr

        with pytest.raises(WrongMoneyError, match="charges belong to no call of this run"):
            charges.check(client, "acme.USD", since, charges.ObservedCalls())
        hold = next(it.origin for each in client.history("acme.USD") for it in each.effects)
        with pytest.raises(WrongMoneyError, match=f"hold {hold.hex()} was charged"):
            charges.check(
                client, "acme.USD", since, charges.ObservedCalls({hold.hex(): "1 USD"}, 10**6)
            )

    # The gateway reports costs that this other account never paid.
    options += ("--account", "shop.USD", "--key", "shop")
    done = _locust(tmp_path, "gateway_locustfile.py", *options, LOCUST_API_KEY=ledger.api_key)
    assert done.returncode == 1
    assert "the money is wrong" in done.stderr


@pytest.mark.parametrize("ratio", [0.2, 1])
def test_charges_and_holds_include_the_shares_of_grants(ledger: testing.DevLedger, ratio) -> None:
    with ledger.client() as client, Client.from_profile(ledger.directory, key="shop") as shop:
        client.payments.transfer("acme.USD", "shop.USD", int(100 * ratio))
        shop.grants.make("shop.USD", "acme", int(100 * ratio), ratio=ratio, ends_in_s=3_600)
        since = charges.begin(client, "acme.USD")
        with client.holds.reserve("acme.USD", "shop.USD", 100, payee=shop.signer) as hold:
            with pytest.raises(InvalidRunError, match=r"0\.0000001 USD on hold"):
                charges.begin(client, "acme.USD")
            hold.capture(100, final=True)
        calls = charges.ObservedCalls({hold.id.hex(): "0.0000001 USD"})
        summary = charges.check(client, "acme.USD", since, calls)
        assert summary.endswith(f"grants paid {client.write_amount(int(100 * ratio), 'USD')}")


def test_the_example_to_copy_needs_only_the_sdk(ledger, tmp_path):
    source = (FILES.parent / "docs/examples/locust/locustfile.py").read_text()
    assert "tallystick_" not in source
    (tmp_path / "mine.py").write_text(source)
    (tmp_path / "stop.py").write_text(
        "import gevent, locust\n"
        "@locust.events.init.add_listener\n"
        "def watch(environment, **_):\n"
        "    @locust.events.request.add_listener\n"
        "    def stop(**_):\n"
        "        if len(environment.stats.entries) == 2:\n"
        "            gevent.spawn(environment.runner.quit)\n"
    )
    files = f"{tmp_path}/mine.py,{tmp_path}/stop.py"
    done = _locust(tmp_path, files, "-H", ledger.directory, "--json", "-t", "100s")
    assert done.returncode == 0, done.stderr
    failures = {each["name"]: each["num_failures"] for each in json.loads(done.stdout)}
    assert failures == {"reserve and capture": 0, "balance": 0}
