"""Key rotation: switches a node to the new keys staged in its `next` directory.

`tallystick node rekey` generates keys in `next/`, along with a join file for the operators
(join.py). The operators sign the proposal that assigns the keys, and a certificate. The node checks
every second whether the certificate has arrived, over the network (`save_certificate`) or in the
returned file, and switches keys in either of two cases:

1. The ledger has assigned the new keys, and a majority of the previous membership has signed the
   change. Until then, peers keep using existing connections for `OLD_KEYS_S`. If a peer rejects the
   node, it stops waiting for the signatures and adds its own later (previous_keys.py).
2. A majority of its peers no longer recognize its old certificate, which means that the ledger
   assigned the new keys while the node was unreachable.

The node then shuts down gracefully, replaces its files (`activate_staged_keys`) and restarts. A
crash leaves either the old keys or the new ones, never a mix: `next/TAKEN` is the commit marker,
and `finish_rotation` resumes from it at every start.
"""

import shutil
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from typing import Final

import structlog

from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.records import NodeKeys
from tallystick_ledger.state_rows import NodeRow
from tallystick_node.admin.join import JOINING_FILE, JoinFile
from tallystick_node.admin.key_backup import back_up_keys, overwrite_from_backup
from tallystick_node.admin.previous_keys import archive_current_keys
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import JoiningError
from tallystick_node.peers.certificates import is_valid_certificate
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    CERTIFICATE_FILE,
    IDENTITY_DIRECTORY,
    NODES_FILE,
    transport_identity,
)
from tallystick_proto.durable_files import sync_directory

NEXT_DIRECTORY: Final = "next"
_TAKEN_FILE: Final = "TAKEN"

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class MembershipView:
    """A running node's view of the membership, used to decide when to switch keys.

    Attributes:
        raft_id: The node's Raft id.
        membership: The current membership.
        is_proved: Whether every membership change has a signed proof.
        is_unknown: Whether a majority of peers do not recognize the node's certificate.
        is_refused: Whether at least one peer does not recognize the certificate.
    """

    raft_id: int
    membership: Membership
    is_proved: bool
    is_unknown: bool
    is_refused: bool


def rotated_node_table(directory: Path, known: MembershipView) -> bytes:
    """Returns the node table to use after switching to the staged keys, or b"" if it is too early
    to switch.
    """
    path = directory / NEXT_DIRECTORY / JOINING_FILE
    if not path.exists():
        return b""
    authorities = (directory / IDENTITY_DIRECTORY / CA_CERTIFICATE_FILE).read_bytes()
    keys = _certified_staged_keys(path.read_bytes(), path.parent, authorities)
    rows = [NodeRow.decode(row) for row in NodeRow.split(known.membership.table)]
    if keys is None:
        return b""
    own = next((row for row in rows if row.raft_id == known.raft_id), None)
    if own is not None and own.keys == keys:
        return known.membership.table if known.is_proved or known.is_refused else b""
    if own is None or not known.is_unknown:
        return b""
    changed = replace(own, keys=keys, next_keys=keys)
    return b"".join((changed if row is own else row).encode() for row in rows)


def save_certificate(directory: Path, certificate: bytes, authorities: bytes) -> bool:
    """Saves a CA-signed certificate for the staged keys. Returns False for any other certificate.

    Raises:
        OSError: The join file cannot be written.
    """
    path = directory / NEXT_DIRECTORY / JOINING_FILE
    try:
        joining = JoinFile.parse(path.read_text(encoding="utf-8", errors="replace"))
        key = joining.details.keys.transport_identity
    except (FileNotFoundError, JoiningError):
        return False
    if not is_valid_certificate(certificate, key, authorities):
        return False
    if not is_valid_certificate(joining.certificate, key, authorities):
        replace_file(path, replace(joining, certificate=certificate).text.encode())
    return True


def activate_staged_keys(directory: Path, table: bytes) -> None:
    """Switches a stopped node to its staged keys and the table from `rotated_node_table`.

    Raises:
        OSError: A file cannot be written.
    """
    taken = directory / NEXT_DIRECTORY
    joining = JoinFile.parse((taken / JOINING_FILE).read_text(encoding="utf-8"))
    replace_file(taken / IDENTITY_DIRECTORY / CERTIFICATE_FILE, joining.certificate)
    authorities = Path(IDENTITY_DIRECTORY, CA_CERTIFICATE_FILE)  # they may have changed meanwhile
    replace_file(taken / authorities, (directory / authorities).read_bytes())
    replace_file(taken / NODES_FILE, table)
    archive_current_keys(directory)
    replace_file(taken / _TAKEN_FILE, b"")
    finish_rotation(directory)


def finish_rotation(directory: Path) -> None:
    """Completes a committed key switch, including one interrupted by a crash.

    Raises:
        OSError: A file cannot be written.
    """
    taken = directory / NEXT_DIRECTORY
    if not (taken / _TAKEN_FILE).exists():
        return
    overwrite_from_backup(taken, directory)
    (taken / _TAKEN_FILE).unlink()  # first, so a partly deleted directory is never adopted
    sync_directory(taken)
    shutil.rmtree(taken)
    _log.warning("the node has new keys")
    try:
        back_up_keys(directory)
    except OSError as error:  # a system service may be restricted to its own directory
        _log.warning("the key backup still has the old keys", why=str(error))


@lru_cache(maxsize=4)
def _certified_staged_keys(content: bytes, directory: Path, authorities: bytes) -> NodeKeys | None:
    """Returns the staged keys once an operator has certified them, otherwise None.

    The result is cached, so an invalid join file is logged only once.
    """
    own = transport_identity((directory / IDENTITY_DIRECTORY / CERTIFICATE_FILE).read_bytes())
    try:
        joining = JoinFile.parse(content.decode(errors="replace"))
        keys = joining.details.keys
        if keys.transport_identity != own:
            raise JoiningError("the join file does not match the new keys in next/")
    except JoiningError as error:
        _log.warning("ignoring the file with new keys", why=str(error))
        return None
    return keys if is_valid_certificate(joining.certificate, own, authorities) else None
