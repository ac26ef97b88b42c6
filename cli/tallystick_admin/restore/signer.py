"""Lets an operator sign a restore decision, unless the ledger is still running."""

from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

from tallystick import Client
from tallystick.errors import ConfigurationError, InvalidArgument, TallystickError
from tallystick.keys.keyfile import Signer, read_key_file
from tallystick.profile import load_profile
from tallystick_cli.support.formatting import counted
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import NO_ID, PrincipalId, PublicKey
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.backups.files import Backup

_ANSWER_WITHIN_S: Final = 2.0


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


def require_ledger_down(found: Backup, key: SigningKey, profile: Path | None) -> None:
    """Raises `InvalidArgument` if a majority of the ledger's current voters is still running."""
    membership = found.contents.membership(found.genesis)
    try:
        with Client.from_profile(profile, key=Signer(key, PrincipalId(NO_ID))) as client:
            configured = load_profile(profile).endpoints
            running: set[int] = set()
            # The nodes, their addresses and the CA may have changed. The client tries addresses in
            # turn, and each silent one takes a timeout, so wait that long only if a node is up.
            for timeouts in (1, len({*configured, *client.endpoints}) + 1):
                with suppress(TallystickError):
                    client.proofs.members(deadline_s=timeouts * _ANSWER_WITHIN_S)
                running |= _running_nodes(client, {*configured, *client.endpoints}, found.genesis)
                if not running:
                    return
            with suppress(ConfigurationError):  # the profile has no genesis
                membership = max(membership, client.node_history.newest, key=lambda e: e.number)
    except TallystickError:
        return  # no profile
    voters = running - membership.learners - membership.gone.keys()
    if len(voters) >= membership.majority:
        raise InvalidArgument(
            f"Cannot restore a running ledger: it still has {counted(len(voters), 'node')}.",
            advice="To recover individual nodes, use `tallystick node recover`. If a majority is "
            "lost, stop the remaining nodes first. To test a backup, use another machine without "
            "this profile.",
        )


def _running_nodes(client: Client, addresses: Collection[str], genesis: Genesis) -> set[int]:
    """Returns the Raft IDs of the ledger's nodes that respond, and of their connected peers.

    Peers count because the client may not reach every node: one may have just joined, be slow, or
    be behind a load balancer.
    """

    def seen_from(address: str) -> set[int]:
        with suppress(TallystickError):
            status = client.status(address, deadline_s=_ANSWER_WITHIN_S)
            if status.ledger_id == genesis.ledger_id:
                return {status.raft_id, *(peer.raft_id for peer in status.peers if peer.connected)}
        return set()

    with ThreadPoolExecutor(len(addresses)) as threads:
        return set().union(*threads.map(seen_from, addresses))
