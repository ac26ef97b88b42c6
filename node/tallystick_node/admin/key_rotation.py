"""New keys for a node that runs, because the old ones were stolen or are too old.

Theory of operation
-------------------
`tallystick node rekey` makes keys in the node's directory `next/`, with a file for the operators
(join.py). They sign the order that gives the node these keys, and a certificate. The node looks
each second whether the file is back. It takes the keys into use

1. when the ledger has given them to it, and a majority of the nodes before has signed that. Until
   then the others talk to it by its open links, for `OLD_KEYS_S`. It does not wait for the
   signatures once one of them refuses it, and gives its own later (previous_keys.py);
2. or when most of the others do not know its old certificate any more: then the ledger has given it
   the keys while it was away.

It stops in good order, replaces its files (`adopt`) and starts again. A crash meanwhile leaves the
old keys or the new ones, never a mixture: `next/TAKEN` says that all is there, and `settle` goes on
from that at each start.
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
from tallystick_node.admin.key_backup import keep, replace_kept
from tallystick_node.admin.previous_keys import put_aside
from tallystick_node.directory_sync import replace_file, sync_directory
from tallystick_node.errors import JoiningError
from tallystick_node.peers.certificates import is_good_certificate
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    CERTIFICATE_FILE,
    IDENTITY_DIRECTORY,
    NODES_FILE,
    transport_identity,
)

NEXT_DIRECTORY: Final = "next"
_TAKEN_FILE: Final = "TAKEN"

_log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Known:
    """What a running node knows of itself.

    Attributes:
        raft_id: Its id.
        membership: Who the nodes are now.
        is_proved: Whether all changes of the nodes are proved.
        is_unknown: Whether most of the others do not know its certificate.
        is_refused: Whether one of them does not.
    """

    raft_id: int
    membership: Membership
    is_proved: bool
    is_unknown: bool
    is_refused: bool


def new_table(directory: Path, known: Known) -> bytes:
    """Returns the table of nodes to adopt new keys with; nothing while it is not time for that."""
    path = directory / NEXT_DIRECTORY / JOINING_FILE
    if not path.exists():
        return b""
    authorities = (directory / IDENTITY_DIRECTORY / CA_CERTIFICATE_FILE).read_bytes()
    keys = _granted(path.read_bytes(), path.parent, authorities)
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


def adopt(directory: Path, table: bytes) -> None:
    """Gives a node that has stopped its next keys.

    Args:
        directory: The node's.
        table: Of `new_table`.

    Raises:
        OSError: Something cannot be written.
    """
    taken = directory / NEXT_DIRECTORY
    joining = JoinFile.parse((taken / JOINING_FILE).read_text(encoding="utf-8"))
    replace_file(taken / IDENTITY_DIRECTORY / CERTIFICATE_FILE, joining.certificate)
    replace_file(taken / NODES_FILE, table)
    put_aside(directory)
    replace_file(taken / _TAKEN_FILE, b"")
    settle(directory)


def settle(directory: Path) -> None:
    """Ends what `adopt` has begun, if it did.

    Raises:
        OSError: Something cannot be written.
    """
    taken = directory / NEXT_DIRECTORY
    if not (taken / _TAKEN_FILE).exists():
        return
    replace_kept(taken, directory)
    (taken / _TAKEN_FILE).unlink()  # first: what is half removed must not be taken again
    sync_directory(taken)
    shutil.rmtree(taken)
    _log.warning("the node has new keys")
    try:
        keep(directory)
    except OSError as error:  # a service may write only into its own directory
        _log.warning("the copy of the node's keys is that of its old ones", why=str(error))


@lru_cache(maxsize=4)
def _granted(content: bytes, directory: Path, authorities: bytes) -> NodeKeys | None:
    """The keys of the file, if it is back from an operator; warns once of one that is no good."""
    own = transport_identity((directory / IDENTITY_DIRECTORY / CERTIFICATE_FILE).read_bytes())
    try:
        joining = JoinFile.parse(content.decode(errors="replace"))
        keys = joining.details.keys
        if keys.transport_identity != own:
            raise JoiningError("it is for other keys than those beside it")
    except JoiningError as error:
        _log.warning("the file with new keys is not used", why=str(error))
        return None
    return keys if is_good_certificate(joining.certificate, own, authorities) else None
