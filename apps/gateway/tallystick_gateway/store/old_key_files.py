"""Reads and deletes `api-keys.json` and `spend-keys/`, in which earlier releases kept API keys."""

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeVar

from tallystick import PrincipalId, Signer, read_key_file
from tallystick.texts.text_files import read_json, write_text
from tallystick_gateway.problems.errors import ConfigurationError

_DIRECTORY: Final = "spend-keys"
_T = TypeVar("_T")
_Entry = dict[str, Any]


def read(path: Path, parse: Callable[..., _T]) -> list[tuple[_Entry, _T]]:
    try:
        return [(each, parse(**each)) for each in read_json(path)["keys"]]
    except (KeyError, TypeError) as error:
        raise ConfigurationError(f"{path} is not a valid API key file.") from error


def signer(path: Path, entry: _Entry) -> Signer | None:
    file = path.with_name(_DIRECTORY) / (entry.get("spend_key") or "")
    if not entry.get("spend_key") or (entry.get("revoked_at") and not file.exists()):
        return None
    return read_key_file(file).signer(PrincipalId(bytes.fromhex(entry["principal"])))


def keep_only(path: Path, entries: list[_Entry], left: list[_Entry]) -> None:
    folder, needed = path.with_name(_DIRECTORY), {each.get("spend_key") for each in left}
    for file in {each["spend_key"] for each in entries if each.get("spend_key")} - needed:
        (folder / Path(file).name).unlink(missing_ok=True)
    if left:
        write_text(path, json.dumps({"keys": left}, indent=2) + "\n", mode=0o600)
    else:
        path.unlink()
        with suppress(OSError):
            folder.rmdir()
