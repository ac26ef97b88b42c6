"""Opens the storage that a command's argument or a setting names."""

import re
from importlib import import_module
from pathlib import Path
from typing import Final

from tallystick_node.object_store.storage import (
    DirectoryStorage,
    InvalidLocationError,
    Storage,
    StorageError,
)

_URL: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://|s3:/")
_S3: Final = re.compile(r"s3://(?P<bucket>[\w.-]{3,255})(?P<prefix>(/[^/?#@]+)*)/?", re.ASCII)


def open_location(location: str, base: Path) -> Storage:
    """Returns the storage for `s3://BUCKET/PREFIX`, or for a directory relative to `base`.

    Raises:
        InvalidLocationError: The location is any other URL.
        StorageError: The S3 library is not installed, or the AWS settings are invalid.
    """
    if not _URL.match(location):
        return DirectoryStorage(base / location)
    found = _S3.fullmatch(location)
    if found is None or {".", ".."} & {*found["prefix"].split("/")}:
        # Without the value, which may contain a password.
        raise InvalidLocationError("invalid location: expected a directory or s3://BUCKET/PREFIX")
    try:
        module = import_module("tallystick_node.object_store.s3_storage")  # optional, and slow
    except ModuleNotFoundError as error:
        raise StorageError("S3 needs an optional package: install tallystick[s3]") from error
    bucket: Storage = module.Bucket(found["bucket"], f"{found['prefix']}/"[1:])
    return bucket
