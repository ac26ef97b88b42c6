"""Retains a node's previous signing keys until its key rotation has a signed proof.

A membership change is signed by a majority of the *previous* membership, with the previous keys. A
node may have to switch keys before it has signed (key_rotation.py), and its signature may be needed
for that majority.
"""

from pathlib import Path
from typing import Final

from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.directory_sync import replace_file
from tallystick_node.peers.identity import (
    COSIGNER_SEED_FILE,
    IDENTITY_DIRECTORY,
    LEDGER_SEED_FILE,
    SEED_BYTES,
)

FORMER_FILE: Final = f"{IDENTITY_DIRECTORY}/former.seeds"
"""The file with the previous ledger and cosigner key seeds, one pair per rotation."""


def archive_current_keys(directory: Path) -> None:
    """Appends the node's current signing seeds to the previous-keys file.

    Raises:
        OSError: The file cannot be written.
    """
    path, keys = directory / FORMER_FILE, directory / IDENTITY_DIRECTORY
    seeds = b"".join((keys / name).read_bytes() for name in (LEDGER_SEED_FILE, COSIGNER_SEED_FILE))
    replace_file(path, _read(path) + seeds, is_private=True)


def load_previous_keys(
    directory: Path, membership: Membership
) -> list[tuple[Member, SigningKey, SigningKey]]:
    """Returns this node's previous key pairs that appear in `membership`, each with its member
    entry.
    """
    seeds = _read(directory / FORMER_FILE)
    keys = [
        SigningKey(seeds[end - SEED_BYTES : end])
        for end in range(SEED_BYTES, len(seeds) + 1, SEED_BYTES)
    ]
    return [
        (node, ledger_key, cosigner_key)
        for ledger_key, cosigner_key in zip(keys[::2], keys[1::2], strict=False)
        for node in membership.members.values()
        if (node.ledger_key, node.cosigner_key) == (ledger_key.public_key, cosigner_key.public_key)
    ]


def delete_previous_keys(directory: Path, proved: Membership) -> None:
    """Deletes the node's previous keys once a membership with a signed proof lists its current
    key.
    """
    path = directory / FORMER_FILE
    if path.exists():
        own = SigningKey((directory / IDENTITY_DIRECTORY / COSIGNER_SEED_FILE).read_bytes())
        if any(node.cosigner_key == own.public_key for node in proved.members.values()):
            path.unlink()


def _read(path: Path) -> bytes:
    return path.read_bytes() if path.exists() else b""
