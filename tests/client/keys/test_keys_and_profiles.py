"""Key files and profiles round-trip, and invalid ones give clear errors."""

import os
import stat
import time
from dataclasses import fields
from pathlib import Path

import grpc
import pytest
from tests.client.fake_node import FakeCluster, make_genesis

from tallystick import AsyncClient, Client, SigningKey, errors
from tallystick.keys.keyfile import (
    KeyFile,
    existing_or_new,
    new_key_file,
    read_key_file,
    write_key_file,
)
from tallystick.profile import (
    Profile,
    find_key,
    find_profile,
    key_path,
    load_profile,
    load_signer,
    write_profile,
)
from tallystick_admin import pki
from tallystick_ledger.config.settings import CLIENT_VARIABLES
from tallystick_ledger.ids import PrincipalId, operator_principal

SEED = b"\x11" * 32
PRINCIPAL = PrincipalId(b"\x22" * 16)
AUTHORITY = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"


@pytest.fixture(autouse=True)
def nowhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Isolates the test from the machine's profiles and environment variables."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in list(os.environ):
        if name.startswith("TALLYSTICK_"):
            monkeypatch.delenv(name)


def test_key_file_is_owner_only_and_round_trips(tmp_path: Path) -> None:
    path = tmp_path / "alice.key"
    write_key_file(path, new_key_file(SEED, 'al"ice\n', PRINCIPAL))
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    read = read_key_file(path)
    assert (read.key.seed, read.principal, read.name) == (SEED, PRINCIPAL, "alice")
    assert SEED.hex() not in repr(read)
    assert [each.name for each in tmp_path.iterdir()] == ["alice.key"]


def test_a_key_file_is_not_overwritten_by_accident(tmp_path: Path) -> None:
    path = tmp_path / "alice.key"
    write_key_file(path, new_key_file(SEED))
    with pytest.raises(errors.ConfigurationError, match="exists"):
        write_key_file(path, new_key_file(b"\x12" * 32))
    assert read_key_file(str(path)).key.seed == SEED
    write_key_file(path, new_key_file(SEED, "", PRINCIPAL), replace=True)
    assert read_key_file(path).principal == PRINCIPAL
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.parametrize("mode", [0o440, 0o640, 0o660])
def test_group_access_is_accepted_only_for_the_groups_of_the_process(tmp_path, monkeypatch, mode):
    path = tmp_path / "alice.key"
    write_key_file(path, new_key_file(SEED))
    path.chmod(mode)
    assert read_key_file(path).key.seed == SEED
    group = path.stat().st_gid
    monkeypatch.setattr("os.getegid", lambda: group + 1)
    monkeypatch.setattr("os.getgroups", lambda: [group])
    assert read_key_file(path).key.seed == SEED
    monkeypatch.setattr("os.getgroups", list)
    with pytest.raises(errors.ConfigurationError, match=f"accessible to group {group}"):
        read_key_file(path)


def test_a_key_name_is_shadowed_only_by_a_key_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "keys").mkdir()
    for name in ("folder", "script", "binary", "local", "damaged"):
        write_key_file(tmp_path / "keys" / f"{name}.key", new_key_file(SEED))
    Path("folder").mkdir()
    Path("script").write_text("#!/bin/sh\n")
    Path("binary").write_bytes(b"\x7fELF\xff\x00")
    write_key_file("local", new_key_file(SEED))
    Path("damaged").write_text(new_key_file(SEED).encode()[:-30])
    Path("notes").write_text("no key has this name")
    for name in ("folder", "script", "binary"):
        assert key_path(tmp_path, name) == tmp_path / "keys" / f"{name}.key"
    for name in ("local", "damaged", "notes"):
        assert key_path(tmp_path, name) == Path(name)


@pytest.mark.parametrize("mode", [0o644, 0o604, 0o602])
def test_a_key_file_that_others_can_access_is_refused(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "alice.key"
    write_key_file(path, new_key_file(SEED))
    path.chmod(mode)
    with pytest.raises(errors.ConfigurationError) as caught:
        read_key_file(path)
    assert "chmod 600" in caught.value.advice


def test_a_bare_seed_is_a_key_without_principal() -> None:
    assert KeyFile.decode(SEED.hex() + "\n").key.seed == SEED
    with pytest.raises(errors.ConfigurationError, match="no principal"):
        KeyFile.decode(SEED.hex()).signer()


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("tallystick-key/1", "tallystick-key/2"),
        (SEED.hex(), SEED.hex()[:-2] + "12"),  # a seed that does not match public_key
        (SEED.hex(), SEED.hex()[:-2]),
        (SEED.hex(), "xy" * 32),
        ('seed = "', "seed = "),
        (PRINCIPAL.hex(), PRINCIPAL.hex() + "22"),
        ('seed = "', "a = " + "[" * 5_000),
    ],
)
@pytest.mark.usefixtures("no_garbage_collection")
def test_corrupt_key_file_is_rejected(old: str, new: str) -> None:
    text = new_key_file(SEED, "a", PRINCIPAL).encode()
    assert KeyFile.decode(text).principal == PRINCIPAL
    with pytest.raises(errors.ConfigurationError):
        KeyFile.decode(text.replace(old, new))


def test_missing_or_binary_key_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(errors.ConfigurationError, match="No such file"):
        read_key_file(tmp_path / "none.key")
    binary = tmp_path / "binary.key"
    binary.touch(mode=0o600)
    binary.write_bytes(b"\xff\xfe")
    with pytest.raises(errors.ConfigurationError, match="is empty"):
        read_key_file(binary)


def test_key_file_tolerates_editor_formatting(tmp_path: Path) -> None:
    path = tmp_path / "alice.key"
    path.touch(mode=0o600)
    held = new_key_file(SEED, "alice", PRINCIPAL)
    shouted = held.encode().replace(PRINCIPAL.hex(), f" {PRINCIPAL.hex().upper()}")
    for text in (held.encode(), shouted):
        path.write_bytes(text.replace("\n", "\r\n").encode("utf-8-sig"))
        assert read_key_file(path).encode() == held.encode()
    path.write_text(SEED.hex().upper())
    assert read_key_file(path).key.seed == SEED
    path.write_text(held.encode().replace("principal =", "principle ="))
    with pytest.raises(errors.ConfigurationError, match=r"line 5: principle .* mean principal"):
        read_key_file(path)


def test_concurrent_key_creation_yields_one_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "keys" / "alice.key"
    first = existing_or_new(path, "alice")
    looks = iter([False])  # the second command checks before the first has written
    with monkeypatch.context() as patch:
        patch.setattr(Path, "exists", lambda _: next(looks, True))
        second = existing_or_new(path, "alice")
    assert second.encode() == first.encode()


def write_ledger(directory: Path) -> None:
    directory.mkdir(exist_ok=True)
    (directory / "genesis.bin").write_bytes(make_genesis().encode())
    (directory / "ca.pem").write_text(AUTHORITY)
    (directory / "keys").mkdir()
    write_key_file(directory / "keys" / "operator.key", new_key_file(b"\x01" * 32))
    write_key_file(directory / "keys" / "alice.key", new_key_file(SEED, "alice", PRINCIPAL))


def test_profile_paths_are_relative_to_the_profile(tmp_path: Path) -> None:
    ledger = tmp_path / "ledger"
    write_ledger(ledger)
    write_profile(
        ledger / "tallystick.toml", endpoints=("a.example:1", "b.example:2"), key="keys/alice.key"
    )
    profile = load_profile(ledger)
    assert profile == load_profile(ledger / "tallystick.toml")
    assert profile.endpoints == ("a.example:1", "b.example:2")
    assert profile.trusted() == AUTHORITY.encode()
    assert profile.read_ledger_id() == make_genesis().ledger_id
    signer = profile.read_signer()
    assert signer is not None
    assert signer.principal == PRINCIPAL
    assert find_key("alice", ledger) == ledger / "keys" / "alice.key"
    assert find_key("some/alice.key", ledger) == Path("some/alice.key")
    client = Client.from_profile(ledger, key="alice")
    assert client.principal == PRINCIPAL
    client.close()


def test_an_operators_principal_follows_from_the_genesis(tmp_path: Path) -> None:
    write_ledger(tmp_path)
    genesis = make_genesis()
    signer = load_signer(tmp_path / "keys" / "operator.key", genesis)
    assert signer.principal == operator_principal(genesis.ledger_id, 0)
    with pytest.raises(errors.ConfigurationError, match="no principal"):
        load_signer(tmp_path / "keys" / "operator.key", None)


def test_environment_variables_override_or_replace_the_profile(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_ledger(tmp_path)
    write_profile(tmp_path / "tallystick.toml", endpoints=("a.example:1",))
    monkeypatch.setenv("TALLYSTICK_ENDPOINTS", "c.example:3, d.example:4")
    monkeypatch.setenv("TALLYSTICK_VALID_FOR_S", "5")
    profile = load_profile()
    assert profile.endpoints == ("c.example:3", "d.example:4")
    assert profile.valid_for_s == 5
    assert profile.trusted() == AUTHORITY.encode()
    (tmp_path / "tallystick.toml").unlink()
    with pytest.raises(errors.ConfigurationError):
        load_profile()
    monkeypatch.setenv("TALLYSTICK_INSECURE", "true")
    monkeypatch.setenv("TALLYSTICK_LEDGER_ID", "ab" * 32)
    profile = load_profile()
    assert profile.trusted() is None
    assert profile.read_ledger_id() == b"\xab" * 32


def test_profile_lookup_follows_the_search_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(errors.ConfigurationError, match="No profile found") as caught:
        load_profile()
    assert "tallystick cluster up" in caught.value.advice
    (tmp_path / "tallystick-cluster").mkdir()
    write_profile(tmp_path / "tallystick-cluster" / "tallystick.toml", endpoints=("a.example:1",))
    with monkeypatch.context() as patch:  # these are enough to identify a ledger
        patch.setenv("TALLYSTICK_ENDPOINTS", "b.example:2")
        patch.setenv("TALLYSTICK_INSECURE", "true")
        patch.setenv("TALLYSTICK_LEDGER_ID", "ab" * 32)
        assert find_profile() is None
        assert load_profile().key is None
    places = (Path("tallystick-cluster"), tmp_path / ".config" / "tallystick", Path())
    for place in places:
        place.mkdir(parents=True, exist_ok=True)
        write_profile(place / "tallystick.toml", endpoints=("a.example:1",))
        assert find_profile() == place / "tallystick.toml"
    monkeypatch.setenv("TALLYSTICK_PROFILE", "tallystick-cluster")
    assert find_profile() == places[0] / "tallystick.toml"
    assert find_profile(places[1]) == places[1] / "tallystick.toml"


def test_ca_file_tolerates_editor_formatting_but_not_truncation(tmp_path: Path) -> None:
    write_ledger(tmp_path)
    write_profile(tmp_path / "tallystick.toml", endpoints=("a.example:1",))
    ca = tmp_path / "ca.pem"
    ca.write_bytes(AUTHORITY.replace("\n", "\r\n").encode("utf-16"))
    assert load_profile().trusted() == AUTHORITY.encode()
    ca.write_bytes(b"0\x82\x01\x99")  # DER
    with pytest.raises(errors.ConfigurationError, match=r"ca\.pem contains no PEM certificate"):
        load_profile().trusted()
    ca.write_text(AUTHORITY[:40])
    with pytest.raises(errors.ConfigurationError, match=r"ca\.pem is truncated"):
        load_profile().trusted()


def test_a_misspelt_variable_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TALLYSTICK_ENDPOINT", "a:1")
    with pytest.raises(errors.ConfigurationError, match="did you mean TALLYSTICK_ENDPOINTS"):
        load_profile()
    monkeypatch.delenv("TALLYSTICK_ENDPOINT")
    monkeypatch.setenv("TALLYSTICK_ENDPOINTS", "a:1")
    monkeypatch.setenv("TALLYSTICK_VALID_FOR_S", "soon")
    with pytest.raises(errors.ConfigurationError, match="TALLYSTICK_VALID_FOR_S must be a number"):
        load_profile()


def test_a_profile_may_write_its_values_as_variables_do(tmp_path, monkeypatch) -> None:
    lines = 'endpoints = "a:1, b:2"', 'insecure = "Yes"', f'ledger_id = "0x{"AB" * 32}"'
    (tmp_path / "tallystick.toml").write_text("\n".join([*lines, 'valid_for_s = "3600"']))
    monkeypatch.setenv("tallystick_attempt_timeout_s", "0.5")
    monkeypatch.setenv("TALLYSTICK_CA", "")
    assert load_profile() == Profile(
        endpoints=("a:1", "b:2"),
        insecure=True,
        ledger_id="ab" * 32,
        valid_for_s=3_600,
        attempt_timeout_s=0.5,
    )


def test_known_environment_variables_match_profile_settings() -> None:
    names = {each.name.upper() for each in fields(Profile)}
    assert names | {"PROFILE", "CLUSTER"} == CLIENT_VARIABLES


@pytest.mark.parametrize(
    ("line", "complaint"),
    [
        ('endpoints = ["a:1"]\ngenesis = "g"\n', "insecure"),
        ('endpoints = ["a:1"]\nca = "c"\ninsecure = true\ngenesis = "g"\n', "insecure"),
        ('endpoints = []\nca = "c"\ngenesis = "g"\n', "endpoints"),
        ('ca = "c"\ngenesis = "g"\n', "endpoints"),
        ('endpoints = ["a:1"]\nca = "c"\n', "ledger_id"),
        ('endpoints = ["a:1"]\nca = "c"\nledger_id = "zz"\n', "ledger_id"),
        ('endpoints = ["a:1"]\nca = "c"\ngenesis = "g"\ncolour = "red"\n', "colour"),
        ('endpoint = ["a:1"]\nca = "c"\n', "line 1: endpoint is unknown; did you mean endpoints"),
        ('endpoints = ["a:1", 1]\n', "line 1: endpoints must be a list"),
        ('\ninsecure = "maybe"\n', "line 2: insecure must be"),
        *((f"valid_for_s = {x}\n", "line 1: valid_for_s") for x in (0, 3601, "nan", "true", [])),
        ("endpoints = 7\n", "line 1: endpoints must be a list"),
        ("\nca = 7\n", "line 2: ca must be a string in quotes, not 7"),
        ("endpoints = [", r"Invalid profile .*tallystick\.toml: line 1, column 14"),
        ("endpoints = " + "[" * 5_000, "Invalid profile"),
    ],
)
@pytest.mark.usefixtures("no_garbage_collection")
def test_invalid_profile_error_names_the_setting(tmp_path: Path, line: str, complaint: str) -> None:
    (tmp_path / "tallystick.toml").write_text(line)
    with pytest.raises(errors.ConfigurationError, match=complaint):
        load_profile()


def test_foreign_or_invalid_genesis_file_is_rejected(tmp_path: Path) -> None:
    write_ledger(tmp_path)
    (tmp_path / "tallystick.toml").write_text(
        f'endpoints = ["a:1"]\nca = "ca.pem"\ngenesis = "genesis.bin"\nledger_id = "{"ab" * 32}"\n'
    )
    with pytest.raises(errors.ConfigurationError, match="not the genesis"):
        load_profile().read_ledger_id()
    (tmp_path / "genesis.bin").write_bytes(b"nothing of the kind")
    with pytest.raises(errors.ConfigurationError, match="not a genesis file"):
        load_profile().read_genesis()


@pytest.mark.parametrize("endpoint", ["", "a", "a:", ":1", "a:0", "a:65536", "a:b", "a:1\u0661"])
def test_invalid_endpoints_are_rejected(endpoint: str) -> None:
    with pytest.raises(errors.ConfigurationError):
        AsyncClient([endpoint], b"\x01" * 32, tls=None)


def test_endpoint_is_trimmed_and_url_is_rejected() -> None:
    client = AsyncClient([" a:1 ", "a:1"], b"\x01" * 32, tls=None)
    assert client.endpoints == ("a:1",)
    with pytest.raises(errors.ConfigurationError, match=r"Write it as host:port: a\.example:1\."):
        AsyncClient(["https://a.example:1/"], b"\x01" * 32, tls=None)


def test_invalid_client_configuration_is_rejected() -> None:
    genesis = make_genesis(max_lifetime_ns=5_000_000_000)
    with pytest.raises(errors.ConfigurationError):
        AsyncClient([], genesis, tls=None)
    with pytest.raises(errors.ConfigurationError, match="valid_for_s"):
        AsyncClient(["a:1"], genesis, tls=None)
    with pytest.raises(errors.ConfigurationError, match="Invalid genesis"):
        AsyncClient(["a:1"], b"short", tls=None)
    with pytest.raises(errors.ConfigurationError, match="key's principal is unknown"):
        AsyncClient(["a:1"], make_genesis(), tls=None, signer=SigningKey(SEED))
    client = AsyncClient(["a:1"], make_genesis(), tls=None)
    with pytest.raises(errors.ConfigurationError, match="no signing key"):
        client.draft()


async def test_server_certificate_is_verified_against_the_ca() -> None:
    now_ns = time.time_ns()
    authority, stranger = pki.make_ca(now_ns=now_ns), pki.make_ca(now_ns=now_ns)
    credentials = pki.issue_node_certificate(authority, 1, now_ns=now_ns)
    server = grpc.ssl_server_credentials([(credentials.key_pem, credentials.certificate_pem)])
    async with FakeCluster(1, credentials=server) as cluster:
        trusted = authority.certificate_pem
        async with AsyncClient(cluster.endpoints, cluster.genesis, tls=trusted) as client:
            assert (await client.status()).raft_id == 1
        for other in (stranger.certificate_pem, None):
            async with AsyncClient(cluster.endpoints, cluster.genesis, tls=other) as client:
                with pytest.raises(errors.ConnectionFailed):
                    await client.status(deadline_s=0.3)
