"""The parties of a hub, each with its own directory."""

import json
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.client.cluster_profile import cluster_in

from tallystick import Client, Signer, SigningKey
from tallystick_gateway.store.providers import ProviderFile


class Parties:
    def __init__(self, run, root: Path, patch: pytest.MonkeyPatch) -> None:
        self.run, self.root, self.patch = run, root, patch

    def __call__(self, party: str, line: str, code: int = 0):
        (self.root / party).mkdir(exist_ok=True)
        self.patch.chdir(self.root / party)
        self.patch.setenv("HOME", str(self.root / party))
        ran = self.run(*line.split(), "--json")
        assert ran.exit_code == code, ran.out + ran.err
        return " ".join(map(str, ran.json["error"].values())) if code else ran.json

    def client(self, party: str, **options) -> Client:
        return Client.from_profile(self.root / party, **options)

    def inviter(self) -> Client:
        """Returns a client that signs with the invitation's throwaway key."""
        file = json.loads((self.root / "hub/lab.invitation.json").read_text())
        key, principal = (bytes.fromhex(file[each]) for each in ("key", "principal"))
        return self.client("hub", key=Signer(SigningKey(key), principal))

    @contextmanager
    def edit(self, name: str):
        content = json.loads((self.root / name).read_text())
        yield content
        (self.root / name).write_text(json.dumps(content))

    @property
    def file(self) -> ProviderFile:
        return ProviderFile.load(self.root / "lab/lab.provider.json")


@pytest.fixture
def at(run, tmp_path, monkeypatch):
    """A hub with a commission of 2 % that has invited `lab`."""

    async def check_server(*_):
        return []

    monkeypatch.setattr("tallystick_gateway.cli.joining.check_server", check_server)
    (tmp_path / "hub").mkdir()
    with cluster_in(tmp_path / "hub"):
        parties = Parties(run, tmp_path, monkeypatch)
        parties("hub", "principal new shop")
        unit = parties("hub", "unit new USD --issuer shop")["unit"]
        parties("hub", f"gateway init --commission 2 --unit {unit} -k shop")
        parties("hub", "gateway invite lab")
        yield parties
