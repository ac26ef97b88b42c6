"""The few files of a node to keep elsewhere, so that it can come back when its disk is lost.

| in the copy | |
|---|---|
| node.toml, genesis.bin | where all nodes are, and which ledger this is |
| nodes.bin | its nodes when this one was invited, if it joined later |
| identity/ | the keys that the genesis names, and the certificate |

INCARNATION is not among them. The other nodes know it, and talk to nobody who does not. So a thief
of the copy can sign as the node, but neither votes nor gets the log in its place.

The copy lies beside the node's directory, in `keep/`, and only its owner can read it. People have
to take it to another disk.
"""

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


def keep_of(directory: Path) -> Path:
    """Where the copy of a node's files lies."""
    directory = directory.resolve()
    return directory.parent / KEEP_DIRECTORY / directory.name


def keep(directory: Path) -> Path:
    """Copies what a node has of these files; returns where to.

    Raises:
        OSError: They cannot be written.
    """
    copy = keep_of(directory)
    _copy(directory, copy, replace=True)
    return copy


def advice(copy: Path) -> str:
    """What people should do with it."""
    return (
        f"{copy} has a copy of the keys. Take it to another disk, and keep it secret: with it, a "
        "node can come back when its own disk is lost."
    )


def put_back(copy: Path, directory: Path) -> None:
    """Copies what a node's directory lacks of these files.

    Raises:
        OSError: They cannot be read or written.
    """
    _copy(copy, directory, replace=False)


def replace_kept(source: Path, directory: Path) -> None:
    """Gives a node's directory those of the files that another one has.

    Raises:
        OSError: They cannot be read or written.
    """
    _copy(source, directory, replace=True)


def _copy(source: Path, target: Path, *, replace: bool) -> None:
    for name in KEPT_FILES:
        path = target / name
        if not (source / name).exists() or (path.exists() and not replace):
            continue
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(path, (source / name).read_bytes(), is_private=True)
