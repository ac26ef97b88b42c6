"""Key backup: the files that a node needs to recover from the loss of its disk.

| file | contents |
|---|---|
| node.toml, genesis.bin | the nodes' addresses and the ledger's identity |
| nodes.bin | the node table at the time of the invitation, if the node joined later |
| identity/ | the keys listed in the genesis, and the certificate |

INCARNATION is deliberately excluded. Peers reject a node that does not present it, so a thief of
the backup can sign as the node but cannot vote or receive the log.

The backup is written to `keep/`, next to the node's directory, and is readable only by its owner.
Operators must move it to another disk. A shop has `keep/` in its offline folder, `keys/`.
"""

import os
from pathlib import Path
from typing import Final

from tallystick_node.config import CONFIG_FILE
from tallystick_node.directory_sync import replace_file
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    CERTIFICATE_FILE,
    COSIGNER_SEED_FILE,
    GENESIS_FILE,
    IDENTITY_DIRECTORY,
    KEY_FILE,
    LEDGER_SEED_FILE,
    NODES_FILE,
)

KEEP_DIRECTORY: Final = "keep"
_OFFLINE_KEEP: Final = f"keys/{KEEP_DIRECTORY}"
WHAT_TO_SAVE: Final = (
    "For a restore, save four things off this machine: the key backup, your operator key, your "
    "profile's folder (with its AUDIT key and any CA), and the ledger backup from `tallystick "
    "backup`."
)
KEPT_FILES: Final = (
    CONFIG_FILE,
    GENESIS_FILE,
    NODES_FILE,
    *(
        f"{IDENTITY_DIRECTORY}/{name}"
        for name in (
            CA_CERTIFICATE_FILE,
            CERTIFICATE_FILE,
            KEY_FILE,
            LEDGER_SEED_FILE,
            COSIGNER_SEED_FILE,
        )
    ),
)


def key_backup_path(directory: Path) -> Path:
    directory = directory.resolve()
    beside, offline = directory.parent / KEEP_DIRECTORY, directory.parent / _OFFLINE_KEEP
    is_offline = os.path.isdir(offline)  # noqa: PTH112 - False if only the operator may look
    return (offline if is_offline else beside) / directory.name


def back_up_keys(directory: Path, copy: Path | None = None) -> Path:
    """Backs up a node's keys and configuration and returns the backup's path.

    `copy` defaults to the node's place in `keep/`.

    Raises:
        OSError: The backup cannot be written.
    """
    copy = copy or key_backup_path(directory)
    _copy(directory, copy, replace=True)
    return copy


def try_back_up_keys(directory: Path) -> tuple[Path | None, str]:
    """Backs up a node's keys if `keep/` is writable, which it is not next to a container's volume.

    Returns:
        The backup's path, or None if it could not be written, and advice for the operator.
    """
    try:
        copy = back_up_keys(directory)
    except OSError as error:
        return None, (
            f"Warning: the key backup {key_backup_path(directory)} cannot be written: "
            f"{error.strerror}. "
            f"Save the keys elsewhere: tallystick node save-keys {directory} BACKUP_DIRECTORY\n"
            f"{WHAT_TO_SAVE}"
        )
    return copy, backup_advice(copy)


def refresh_certificates(directory: Path) -> None:
    """Updates the certificates in the key backup, if it is in its place and has the same key.

    A key backup that the operator has moved away is not created again.

    Raises:
        OSError: A file cannot be read or written.
    """
    own, saved = directory / IDENTITY_DIRECTORY, key_backup_path(directory) / IDENTITY_DIRECTORY
    key = saved / KEY_FILE
    if key.exists() and key.read_bytes() == (own / KEY_FILE).read_bytes():
        for name in (CA_CERTIFICATE_FILE, CERTIFICATE_FILE):
            replace_file(saved / name, (own / name).read_bytes(), is_private=True)


def backup_advice(copy: Path) -> str:
    return (
        f"{copy} has a backup of the node's keys. Move it to another disk and keep it secret: you "
        f"need it to recover the node if its disk is lost. {WHAT_TO_SAVE}"
    )


def restore_missing_files(copy: Path, directory: Path) -> None:
    """Restores missing files from a key backup without overwriting existing files.

    Raises:
        OSError: A file cannot be read or written.
    """
    _copy(copy, directory, replace=False)


def overwrite_from_backup(source: Path, directory: Path) -> None:
    """Overwrites the node's keys and configuration with the files in `source`.

    Raises:
        OSError: A file cannot be read or written.
    """
    _copy(source, directory, replace=True)


def _copy(source: Path, target: Path, *, replace: bool) -> None:
    for name in KEPT_FILES:
        path = target / name
        if not (source / name).exists() or (path.exists() and not replace):
            continue
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(path, (source / name).read_bytes(), is_private=True)
