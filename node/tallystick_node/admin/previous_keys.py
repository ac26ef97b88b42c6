"""The signing keys that a node had before its present ones, until the change is proved.

A majority of the nodes *before* a change signs it, with the keys of before. A node may have to take
its new keys earlier than that (key_rotation.py), and the majority may need it.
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
"""Seeds of a ledger key and a cosigner key, for each change."""


def put_aside(directory: Path) -> None:
    """Adds a node's present keys to its former ones.

    Raises:
        OSError: They cannot be written.
    """
    path, keys = directory / FORMER_FILE, directory / IDENTITY_DIRECTORY
    seeds = b"".join((keys / name).read_bytes() for name in (LEDGER_SEED_FILE, COSIGNER_SEED_FILE))
    replace_file(path, _read(path) + seeds, is_private=True)


def as_before(
    directory: Path, membership: Membership
) -> list[tuple[Member, SigningKey, SigningKey]]:
    """Who among these a node was by its former keys, with its ledger key and cosigner key then."""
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


def forget(directory: Path, proved: Membership) -> None:
    """Removes a node's former keys if its present ones are among the proved."""
    path = directory / FORMER_FILE
    if path.exists():
        own = SigningKey((directory / IDENTITY_DIRECTORY / COSIGNER_SEED_FILE).read_bytes())
        if any(node.cosigner_key == own.public_key for node in proved.members.values()):
            path.unlink()


def _read(path: Path) -> bytes:
    return path.read_bytes() if path.exists() else b""
