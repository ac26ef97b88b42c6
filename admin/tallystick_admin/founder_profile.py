"""A founder's operator key, from `node request` to `node install`, and its client profile."""

import json
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from tallystick.errors import InvalidArgument
from tallystick.profile import FILE_NAME, write_profile
from tallystick.texts.text_files import read_json, write_text
from tallystick_admin.bundles import CA_PATH, Bundle
from tallystick_ledger.config.toml_json_parsing import parse_toml
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import PublicKey
from tallystick_node.config import CONFIG_FILE
from tallystick_node.directory_sync import replace_file
from tallystick_node.peers.identity import CA_CERTIFICATE_FILE, GENESIS_FILE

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


def write_founder_profile(bundle: Bundle, directory: Path, key_file: str | None) -> Path:
    """Writes a client profile for the node in `directory`, and returns the profile's folder.

    Commands save new keys next to a profile, so the folder is outside the node's directory, unless
    that place is taken or read-only.

    Raises:
        OSError: A file cannot be written.
    """
    folder = directory / "profile"
    with suppress(OSError):
        beside = Path(f"{directory.resolve()}-profile")
        beside.mkdir(mode=0o700)
        folder = beside
    folder.mkdir(mode=0o700, exist_ok=True)
    replace_file(folder / GENESIS_FILE, bundle.files[GENESIS_FILE])
    replace_file(folder / CA_CERTIFICATE_FILE, bundle.files[CA_PATH])
    nodes = parse_toml(bundle.files[CONFIG_FILE].decode())["nodes"].values()
    write_profile(folder / FILE_NAME, endpoints=tuple(x["client"] for x in nodes), key=key_file)
    return folder
