"""Payments on a real node, signed by keys in ssh-agent, in SoftHSM and behind a passphrase."""

import asyncio
import re
import runpy
import shlex
import subprocess
import tempfile
from pathlib import Path

import pytest
from tests.apps.gateway import processes
from tests.cli.commands.command_line import run  # noqa: F401 - a fixture

from tallystick import (
    AsyncClient,
    Client,
    ConfigurationError,
    KeyFile,
    Scope,
    Signer,
    SigningKey,
    read_key_file,
    write_key_file,
)
from tallystick.keys import protected
from tallystick.keys.protected import NEW_VARIABLE, VARIABLE, EncryptedKey

pytestmark = [pytest.mark.thorough, pytest.mark.cluster]


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    directory = tmp_path_factory.mktemp("signers") / "ledger"
    with processes.ledger(directory, 1):
        for name, key in (("acme", processes.ACME), ("shop", processes.SHOP)):
            held = KeyFile(key, processes.whose(directory, name), name)
            write_key_file(directory / f"keys/{name}.key", held)
        yield directory


@pytest.fixture
def command(home, run, monkeypatch):  # noqa: F811
    monkeypatch.setenv("TALLYSTICK_PROFILE", str(home))

    def checked(line, *, fails=False):
        ran = run(*shlex.split(line))
        assert bool(ran.exit_code) == fails, ran.err
        return ran.out + ran.err

    return checked


@pytest.fixture
def agent(monkeypatch):
    with tempfile.TemporaryDirectory() as folder:  # a socket's path must be short
        line = ["ssh-agent", "-D", "-a", f"{folder}/socket"]
        with subprocess.Popen(line, stdout=subprocess.PIPE) as process:
            process.stdout.readline()
            monkeypatch.setenv("SSH_AUTH_SOCK", f"{folder}/socket")
            yield process
            process.terminate()


def tool(line):
    subprocess.run(shlex.split(line), check=True, capture_output=True)


def test_commands_sign_through_ssh_agent(home, command, agent, monkeypatch):
    tool("ssh-keygen -t ed25519 -N '' -f id")
    tool("ssh-add id")
    assert "not an SSH public key" in command("key new x.key --ssh-agent id", fails=True)
    Path("id").unlink()
    command(f"key new {home}/keys/laptop.key --ssh-agent id.pub")
    command("key add laptop --scope spend -k acme")
    command("account open --unit USD --name first -k shop")
    pay = "transfer acme.usd first '0.01 USD' -k laptop"
    assert "Paid 0.01 USD" in command(pay)
    assert "needs its seed" in command("key passphrase laptop", fails=True)
    assert "cannot create a key" in command("key rotate laptop -k acme", fails=True)
    tool("ssh-add -D")
    assert "ssh-agent refused" in command(pay, fails=True)
    agent.terminate()
    agent.wait()
    assert "Cannot reach ssh-agent" in command(pay, fails=True)
    monkeypatch.delenv("SSH_AUTH_SOCK")
    assert "SSH_AUTH_SOCK is not set" in command(pay, fails=True)
    assert "can spend 0.01 USD" in command("account show first")


@pytest.mark.parametrize("kind", [ConfigurationError, OSError])
async def test_a_signers_error_reaches_only_its_caller(home, kind):
    def refuse(_):
        raise kind("The token is locked.")

    shop = Signer(processes.SHOP, processes.whose(home, "shop"))
    async with AsyncClient.from_profile(home, key="acme") as client:
        payer = (await client.accounts.get("acme.usd")).account
        payee = (await client.accounts.open("USD", signer=shop)).id
        locked = Signer(SigningKey.external(processes.ACME.public_key, refuse), client.principal)
        both = (client.payments.transfer(payer, payee, 1, signer=x) for x in (locked, None))
        error, receipt = await asyncio.gather(*both, return_exceptions=True)
    assert isinstance(error, ConfigurationError)
    assert "The token is locked." in str(error)
    assert receipt.ok


def test_the_guides_pkcs11_recipe_pays_with_softhsm(home, tmp_path, monkeypatch, repository_root):
    (tmp_path / "softhsm2.conf").write_text(f"directories.tokendir = {tmp_path}\n")
    monkeypatch.setenv("SOFTHSM2_CONF", str(tmp_path / "softhsm2.conf"))
    monkeypatch.setenv("PKCS11_MODULE", "/usr/lib/softhsm/libsofthsm2.so")
    monkeypatch.setenv("PKCS11_PIN", "1234")
    tool("softhsm2-util --init-token --free --label test --pin 1234 --so-pin 5678")
    guide, recipe = (repository_root / "docs/guides/keys.md").read_text(), tmp_path / "recipe.py"
    recipe.write_text(re.search("```python\n(.*?)```", guide, re.DOTALL)[1])
    names = runpy.run_path(str(recipe))
    shop = Signer(processes.SHOP, processes.whose(home, "shop"))
    with Client.from_profile(home, key="acme") as client:
        account = client.accounts.open("USD", signer=shop).id
        client.keys.add(names["key"], Scope.SPEND)
        signer = Signer(names["key"], client.principal)
        client.payments.transfer("acme.usd", account, 5, signer=signer).require_ok()
        assert client.accounts.get(account, signer=shop).available == 5
        assert client.accounts.get("acme.usd", signer=signer) is not None


@pytest.mark.extended
def test_a_passphrase_is_needed_only_for_its_key_and_survives_rewrites(home, command, monkeypatch):
    monkeypatch.setenv(NEW_VARIABLE, "secret")
    command(f"key new {home}/keys/aaa.key --passphrase")
    command("principal new aaa")
    command("account open --unit USD --name second -k aaa")
    command(f"key new {home}/keys/meter.key --passphrase")
    command("key add meter --scope meter -k aaa")
    old = read_key_file(home / "keys/meter.key").key
    command("key rotate meter -k aaa")
    protected._UNLOCKED.clear()
    command("transfer acme.usd second '0.02 USD'")
    assert "aaa" in command("key list")
    back = "transfer second acme.usd '0.02 USD'"
    assert "No passphrase for" in command(back, fails=True)
    monkeypatch.setenv(VARIABLE, "secret")
    assert "Paid 0.02 USD" in command(back)
    new = read_key_file(home / "keys/meter.key").key
    assert isinstance(new, EncryptedKey)
    assert new.unlock().public_key != old.public_key
