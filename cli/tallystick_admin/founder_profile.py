"""A provider's operator key, from `node request` to `node install`, and its client profile."""

import json
import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

import typer

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.profile import FILE_NAME, find_profile, write_profile
from tallystick.texts.text_files import read_json, write_text
from tallystick_admin.bundles import CA_PATH, Bundle
from tallystick_admin.file_names import OPERATOR_KEY_FILE
from tallystick_cli.support.operators.provider_proofs import ProviderProof, save_proofs
from tallystick_ledger.config.toml_json_parsing import parse_toml
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import PublicKey
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.directory_sync import replace_file
from tallystick_node.peers.identity import CA_CERTIFICATE_FILE, GENESIS_FILE, NodeIdentity

# Separate from the request, which the founder may move away in order to send it.
OPERATOR_FILE: Final = "operator.json"


@dataclass(frozen=True, slots=True)
class FounderOperator:
    """The operator key that a request names. `file` is None if the private key is elsewhere."""

    public_key: PublicKey
    file: str | None

    def write(self, directory: Path) -> None:
        content = {"public_key": self.public_key.hex(), "file": self.file}
        write_text(directory / OPERATOR_FILE, json.dumps(content, indent=1) + "\n")

    @classmethod
    def read(cls, directory: Path) -> Self | None:
        """Returns the key in a node's directory, or None if its request names none.

        Raises:
            InvalidArgument: The file is damaged.
        """
        if not (path := directory / OPERATOR_FILE).exists():
            return None
        content = read_json(path, error_type=InvalidArgument)
        try:
            file = content["file"] and str(content["file"])
            return cls(PublicKey(bytes.fromhex(content["public_key"])), file)
        except (LookupError, TypeError, ValueError) as error:
            raise InvalidArgument(
                f"{path} is damaged.",
                advice="Delete it, and look for your key among those that `node install` prints.",
            ) from error

    def require_in(self, genesis: Genesis) -> None:
        if self.public_key not in genesis.operators:
            raise InvalidArgument(
                "The bundle's genesis lacks your operator key, so nothing was installed. Its "
                f"operator keys are {', '.join(each.hex() for each in genesis.operators)}.",
                advice="Ask whoever prepared the ledger to prepare it again, with --operator "
                f"{self.public_key.hex()}.",
            )


@dataclass(frozen=True, slots=True)
class ProfileFiles:
    """What a provider's client profile consists of."""

    genesis: bytes
    ca_pem: bytes
    endpoints: tuple[str, ...]
    proofs: Sequence[ProviderProof]

    @classmethod
    def of_bundle(cls, bundle: Bundle) -> Self:
        nodes = parse_toml(bundle.files[CONFIG_FILE].decode())["nodes"].values()
        endpoints = tuple(each["client"] for each in nodes)
        return cls(bundle.files[GENESIS_FILE], bundle.files[CA_PATH], endpoints, bundle.proofs)


def try_write_profile(files: ProfileFiles, directory: Path, key_file: str | None) -> Path | None:
    """Writes a client profile for the node in `directory`, and returns the profile's folder.

    It only warns of a failure, because the node is installed and cannot be installed again.
    """
    try:
        folder = _profile_folder(directory, files.genesis)
        if (folder / FILE_NAME).exists():
            return folder
        replace_file(folder / GENESIS_FILE, files.genesis)
        replace_file(folder / CA_CERTIFICATE_FILE, files.ca_pem)
        save_proofs(folder, files.proofs)
        write_profile(folder / FILE_NAME, endpoints=files.endpoints, key=key_file)
    except (OSError, ConfigurationError) as error:
        advice = "Ask an operator for a profile, such as the folder client/ from `prepare`."
        typer.echo(f"Warning: no profile was written ({error}). {advice}", err=True)
        return None
    return folder


def replace_lost_profile(directory: Path, named: Path | None, key: Path | None) -> Path | None:
    """Writes a profile for a restored node and returns its folder, unless a profile has survived.

    The profile only names the operator's key file.
    """
    known = (find_profile(named), find_profile(directory.resolve().parent))
    if any(each and each.exists() for each in known):
        return None
    config = NodeConfig.load(directory)
    identity = NodeIdentity.load(directory, config.raft_id)
    members = config.membership(identity.genesis, identity.nodes).members.values()
    endpoints = tuple(each.client_address for each in members if each.client_address)
    files = ProfileFiles(identity.genesis_bytes, identity.ca_pem, endpoints, ())
    key = (key or Path(OPERATOR_KEY_FILE)).absolute()
    return try_write_profile(files, directory, str(key) if key.is_file() else None)


def profile_facts(folder: Path | None) -> list[tuple[str, str]]:
    """Returns a report's line with a first command for a new profile."""
    command = f"tallystick status --profile {shlex.quote(str(folder))}"
    return [] if folder is None else [("profile", command)]


def _profile_folder(directory: Path, genesis: bytes) -> Path:
    """Creates the profile's folder, or finds that of an interrupted installation.

    Commands save new keys next to a profile, so the folder is outside the node's directory, unless
    that place is taken or read-only.
    """
    beside = Path(f"{directory.resolve()}-profile")
    with suppress(OSError):
        if (beside / GENESIS_FILE).read_bytes() == genesis:
            return beside
    with suppress(OSError):
        beside.mkdir(mode=0o700)
        return beside
    (directory / "profile").mkdir(mode=0o700, exist_ok=True)
    return directory / "profile"
