"""Reads the key with which an operator signs a restore decision."""

from collections.abc import Collection
from pathlib import Path

from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import read_key_file
from tallystick_admin.backup.archive.files import Backup
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.signing.keys import SigningKey


def read_operator_key(found: Backup, operators: Collection[PublicKey], path: Path) -> SigningKey:
    """Returns the key with which an operator decides.

    Raises:
        InvalidArgument: The key is not an operator's.
    """
    operator = read_key_file(path).key
    if operator.public_key not in operators:
        raise InvalidArgument(
            f"{path} is not an operator key of this ledger at the end of the backup, or it was "
            "revoked.",
            advice=f"`tallystick restore {found.storage}` lists the keys that can sign. If this "
            "key is newer than the backup, get a newer backup from another provider.",
        )
    return operator
