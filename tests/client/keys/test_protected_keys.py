"""Key files with a passphrase, and keys that sign elsewhere."""

import copy
import os
import pty
import subprocess
import sys
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest
from tests.cli.commands.command_line import run  # noqa: F401 - a fixture

from tallystick import ConfigurationError, KeyFile, SigningKey, read_key_file, write_key_file
from tallystick.keys import protected
from tallystick.keys.protected import NEW_VARIABLE, VARIABLE, AgentKey, EncryptedKey
from tallystick_ledger.errors import FieldError

KEY = SigningKey(b"seed" * 8)


@pytest.fixture(scope="module")
def text():
    with patch.object(protected, "Derivation", partial(protected.Derivation, memory_mib=1)):
        key = EncryptedKey.of(KEY, "caf\xe9")
    protected._UNLOCKED.clear()
    return KeyFile(key, b"p" * 16, "ann").encode()


@pytest.fixture(autouse=True)
def locked():
    protected._UNLOCKED.clear()


def test_a_protected_file_is_read_and_rewritten_without_its_passphrase(text):
    held = KeyFile.decode(text)
    assert KEY.seed.hex() not in text
    assert protected.Derivation(b"").memory_mib == 64  # as in RFC 9106; the fixture uses less
    assert (held.key.public_key, copy.deepcopy(held).encode()) == (KEY.public_key, text)


def test_signing_needs_the_passphrase_in_any_unicode_form(text, monkeypatch):
    for passphrase, problem in (("", f"No passphrase.*{VARIABLE}"), ("cafe", "Wrong passphrase")):
        monkeypatch.setenv(VARIABLE, passphrase)
        with pytest.raises(ConfigurationError, match=problem):
            KeyFile.decode(text).signer()
    monkeypatch.setenv(VARIABLE, "cafe\u0301")
    assert KeyFile.decode(text).key.sign(b"m") == KEY.sign(b"m")
    with pytest.raises(ConfigurationError, match="does not match"):
        KeyFile.decode(text.replace(KEY.public_key.hex(), "00" * 32)).signer()


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        ("passes = 3", "passes = 11", "from 1 to 10"),
        ("passes = 3", "passes = true", "from 1 to 10"),
        ("mib = 1", "mib = 99999", "from 1 to 1024"),
        ('salt = "', 'salt = "00', "32 hexadecimal digits"),
        ("name =", "command =", "unknown"),
        ("name =", "signer =", "unknown"),
    ],
)
def test_an_invalid_file_is_refused_when_it_is_read(text, old, new, problem):
    with pytest.raises(ConfigurationError, match=problem):
        KeyFile.decode(text.replace(old, new))


def test_a_key_file_cannot_name_another_signer():
    text = KeyFile(AgentKey(KEY.public_key)).encode()
    with pytest.raises(ConfigurationError, match='must be "ssh-agent"'):
        KeyFile.decode(text.replace("ssh-agent", "/bin/sh"))


@pytest.mark.thorough
def test_the_command_adds_changes_and_removes_a_passphrase(run, monkeypatch):  # noqa: F811
    write_key_file(path := Path("ann.key"), KeyFile(KEY, b"p" * 16, "ann"))
    plain = path.read_text()
    assert NEW_VARIABLE in run("key", "passphrase", "ann.key").err
    for old, new, works in (("", "one", True), ("two", "x", False), ("one", "two", True)):
        protected._UNLOCKED.clear()
        monkeypatch.setenv(VARIABLE, old)
        monkeypatch.setenv(NEW_VARIABLE, new)
        assert (run("key", "passphrase", "ann.key").exit_code == 0) == works
        assert KEY.seed.hex() not in path.read_text()
    protected._UNLOCKED.clear()
    assert "has a passphrase" in run("key", "show", "ann.key").out
    monkeypatch.setenv(VARIABLE, "two")
    assert run("key", "passphrase", "ann.key", "--remove").exit_code == 0
    assert path.read_text() == plain


@pytest.mark.thorough
def test_a_terminal_is_asked_again_after_a_wrong_passphrase(text, tmp_path):
    write_key_file(path := tmp_path / "ann.key", KeyFile.decode(text))
    terminal, device = pty.openpty()
    line = [Path(sys.executable).with_name("tallystick"), "key", "passphrase", path, "--remove"]
    with subprocess.Popen(line, stdin=device, stderr=device, start_new_session=True) as process:
        shown = b""
        for count, typed in enumerate(("wrong", "caf\xe9"), 1):
            while shown.count(b"Passphrase for") < count:
                shown += os.read(terminal, 1000)
            os.write(terminal, f"{typed}\n".encode())
    os.close(terminal)
    os.close(device)
    assert (process.returncode, b"wrong" in shown) == (0, False)
    assert type(read_key_file(path).key) is SigningKey


def test_an_external_key_verifies_each_signature_and_has_no_seed(tmp_path):
    key = SigningKey.external(KEY.public_key, KEY.sign)
    assert key.sign(b"m") == KEY.sign(b"m")
    for sign in (SigningKey(bytes(32)).sign, lambda _: None, lambda x: KEY.sign(x).hex()):
        with pytest.raises(FieldError, match="invalid signature"):
            SigningKey.external(KEY.public_key, sign).sign(b"m")
    with pytest.raises(FieldError, match="needs its seed"):
        write_key_file(tmp_path / "key", KeyFile(key))
    with pytest.raises(FieldError, match="public_key"):
        SigningKey.external(b"short", KEY.sign)
    assert not [*tmp_path.iterdir()]


def test_a_new_passphrase_is_typed_twice_and_protects_further_keys(text, monkeypatch):
    typed = iter(["", "one", "other", "new", "new", "wrong", "caf\xe9", "caf\xe9"])
    monkeypatch.setattr(protected, "_ask", lambda _: next(typed))
    for problem in ("No new", "differ"):
        with pytest.raises(ConfigurationError, match=problem):
            protected.new_passphrase()
    assert protected.new_passphrase() == "new"
    saved = KeyFile(KeyFile.decode(text).key.protect(SigningKey(b"next" * 8))).encode()
    protected._UNLOCKED.clear()
    assert KeyFile.decode(saved).key.seed == b"next" * 8
