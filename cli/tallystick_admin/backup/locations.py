"""Opens the backup that a command's argument names, and reads the members file in it."""

from pathlib import Path

from tallystick.errors import InvalidArgument
from tallystick.errors.missing_extras import not_installed
from tallystick_admin.backup.archive.files import Backup
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.config.text_files import decode_text
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History, MembersFile, file_name
from tallystick_node.object_store.locations import open_location
from tallystick_node.object_store.storage import (
    DirectoryStorage,
    InvalidLocationError,
    Storage,
    StorageError,
)


def open_storage(location: str | Path) -> Storage:
    """Returns the storage for a directory or for `s3://BUCKET/PREFIX`.

    Raises:
        InvalidArgument: The location is any other URL.
        ConfigurationError: The S3 library is not installed.
        CommandFailed: The AWS settings are invalid.
    """
    if isinstance(location, Path):
        return DirectoryStorage(location)
    try:
        return open_location(location, Path())
    except InvalidLocationError:
        raise InvalidArgument(  # without the value, which may contain a password
            "Invalid backup location. Expected a directory or s3://BUCKET/PREFIX.",
            advice="Set the server and the credentials with AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID "
            "and AWS_SECRET_ACCESS_KEY.",
        ) from None
    except StorageError as error:
        if isinstance(error.__cause__, ModuleNotFoundError):
            raise not_installed("A backup in S3", error.__cause__, "s3") from error
        raise CommandFailed(f"{location}: {error}.") from error


def read_members(backup: Backup, genesis: Genesis) -> tuple[MembersFile, History]:
    """Returns a backup's members file and its history. Both are empty if it has no such file.

    Raises:
        InvalidArgument: The file fails verification against `genesis`.
    """
    name = file_name(genesis.ledger_id)
    content = backup.storage.read(name)
    if content is None:
        return MembersFile(genesis), History.from_genesis(genesis)
    try:
        file = MembersFile.parse(decode_text(content))
        return file, file.verify(genesis)
    except LedgerError as error:
        raise InvalidArgument(f"Invalid members file {backup.storage}/{name}: {error}.") from error
