"""Gives a gateway's settings and keys to its replicas, through their shared database.

The gateway that `init` created publishes them, encrypted, whenever they change. A replica starts in
an empty directory with only the database's URL and secret, and writes them there. Journals are
never shared.
"""

import os
import tempfile
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Final

from tallystick.profile import FILE_NAME as PROFILE_FILE
from tallystick.profile import find_profile, load_profile, members_path, write_profile
from tallystick.texts.address_book import UnitEntry, load_book
from tallystick.texts.text_files import atomic_replace
from tallystick_gateway.problems.errors import ConfigurationError, DatabaseUnavailable
from tallystick_gateway.settings import FILE_NAME, Settings, as_toml
from tallystick_gateway.store import replica_files
from tallystick_gateway.store.database import URL_VARIABLE, Database
from tallystick_gateway.store.directory import REPLICA_MARKER
from tallystick_gateway.store.directory import is_replica as is_replica  # noqa: PLC0414

_FLOAT_KEY: Final = "float.key"
_KEY_FILES: Final = {"key": "meter.key", "price_key": "price.key", "register_key": "register.key"}


def prepare(directory: Path) -> None:
    """Makes a directory without settings a replica, if the environment names a database, or updates
    a replica's settings and keys.

    Raises:
        ConfigurationError: The database has no settings, or its secret is missing.
        DatabaseUnavailable: It does not answer, and the directory has no settings yet.
    """
    has_settings = (directory / FILE_NAME).exists()
    if is_replica(directory) and not os.environ.get(URL_VARIABLE):
        raise ConfigurationError(  # it would start with an empty SQLite database
            f"{directory} is a replica, but {URL_VARIABLE} is not set.",
            advice="Set it to the URL of the gateway's PostgreSQL database.",
        )
    if is_replica(directory) or (os.environ.get(URL_VARIABLE) and not has_settings):
        try:
            with closing(Database(directory)) as database:
                fetch(database)
        except DatabaseUnavailable:
            if not has_settings:  # otherwise the gateway waits for the database
                raise


def publish(database: Database, settings: Settings) -> None:
    """Stores the settings, the keys that they name, and the public parts of the profile."""
    with tempfile.TemporaryDirectory() as name:
        folder, profile = Path(name), find_profile(settings.profile)
        units = load_book(Path() if profile is None else profile.parent).units
        copy_profile(settings.profile, folder, units)
        files = {x.name: x.read_bytes() for x in folder.iterdir() if not x.name.startswith(".")}
    changes: dict[str, object] = {"profile": settings.directory.resolve(), "database": None}
    for setting, file in _KEY_FILES.items():
        if (path := getattr(settings, setting)) and settings.file(path).exists():
            files[file], changes[setting] = settings.file(path).read_bytes(), Path(file)
    if (top_up := settings.top_up) and settings.file(top_up.key).exists():
        files[_FLOAT_KEY] = settings.file(top_up.key).read_bytes()
        changes["top_up"] = top_up.model_copy(update={"key": Path(_FLOAT_KEY)})
    files[FILE_NAME] = as_toml(settings.model_copy(update=changes)).encode()
    replica_files.replace(database, files)


def fetch(database: Database) -> None:
    """Writes the published files that have changed into the database's directory."""
    files = replica_files.read(database)
    directory = database.directory
    if FILE_NAME not in files:
        raise ConfigurationError(
            f"No gateway found in {directory}, and the database has no settings for a replica.",
            advice="Start the gateway that `tallystick gateway init` created first.",
        )
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    (directory / REPLICA_MARKER).touch()
    files[FILE_NAME] = files.pop(FILE_NAME)  # last, because it marks the directory as complete
    for name, data in files.items():
        path = directory / Path(name).name
        # The client keeps its own members file up to date.
        if not path.exists() or (path.read_bytes() != data and not name.startswith("members")):
            with atomic_replace(path, mode=0o600) as temporary:
                temporary.write_bytes(data)


def copy_profile(source: Path | None, directory: Path, units: Mapping[str, UnitEntry]) -> None:
    """Writes a profile's public parts, and these units, into a directory."""
    profile, file = load_profile(source), find_profile(source)
    genesis, authorities = profile.read_genesis(), profile.trusted()
    if genesis is None:
        raise ConfigurationError(
            "A standalone gateway or one with replicas requires the genesis file.",
            advice="Add `genesis` to the profile.",
        )
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    (directory / "genesis.bin").write_bytes(genesis.encode())
    if authorities is not None:
        (directory / "ca.pem").write_bytes(authorities)
    members = members_path(file, genesis)
    if members is not None and members.exists():
        (directory / members.name).write_bytes(members.read_bytes())
    book = load_book(directory)
    book.units |= units
    book.save()
    ca = None if authorities is None else "ca.pem"
    write_profile(directory / PROFILE_FILE, endpoints=profile.endpoints, ca=ca)
