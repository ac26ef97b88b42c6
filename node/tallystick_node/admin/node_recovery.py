"""Brings a node back that has lost its directory, under its own id.

Theory of operation
-------------------
Its keys were kept elsewhere (key_backup.py). Its log, its vote and all else that it promised are
gone.

1. `begin` puts the keys into the new directory, and draws a new incarnation.
2. `find_nodes` learns who the others are by now; `draw_up` asks every one of them how things stand,
   and writes what operators have to sign.
3. `announce` brings the signed word to every other node. From then on they hear the new incarnation
   and no longer the old one (peers/node_recovery.py).
4. `finish` makes the store, in the latest term that any of them has reached.

Then the node starts, and gets the log from the others like any follower. It neither votes nor
stands for election before each of them has said how far its log goes, and it has as much itself
(consensus/stale_replica.py).

So **every** other node has to answer. What the lost node had acknowledged is on one of them at
least, if a majority was there all the time; if two nodes of three are lost, it may be nowhere. Each
step may be repeated, after a crash too: the directory is a node only when `finish` has ended.
"""

import asyncio
import secrets
import shutil
import struct
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import grpc
from grpc import aio

from tallystick_ledger.errors import LedgerError
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.governance.node_recovery import (
    LOST,
    VALID_NS,
    Recovery,
    SignedRecovery,
    fingerprint,
)
from tallystick_ledger.ids import LedgerId, TimestampNs
from tallystick_node.admin.key_backup import put_back
from tallystick_node.consensus.stale_replica import note_copy
from tallystick_node.directory_sync import replace_file, sync_directory
from tallystick_node.errors import AlreadyInitialisedError, ConfigError, RecoveryRefusedError
from tallystick_node.peers.grpc_streams import channel_to
from tallystick_node.peers.identity import (
    DATABASE_DIRECTORY,
    INCARNATION_BYTES,
    INCARNATION_FILE,
    NODES_FILE,
    RESTORED_FILE,
    NodeIdentity,
)
from tallystick_node.peers.node_recovery import BACK_UP, Standing
from tallystick_node.peers.wire import RECOVER, SERVICE
from tallystick_node.storage import Store
from tallystick_node.storage.database import Database

# Until `finish` has ended.
NEW_INCARNATION_FILE: Final = f"{INCARNATION_FILE}.new"
ANSWER_TIMEOUT_S: Final = 15.0

Ask = Callable[[int, bytes], Awaitable[bytes]]
"""Asks a peer. Raises RecoveryRefusedError if it refuses, and SilentError if it does not answer."""


AskAmong = Callable[[Mapping[int, Member], int, bytes], Awaitable[bytes]]
"""The same with the nodes among which the peer is, and their addresses."""

ReadTable = Callable[[bytes], Membership]


class SilentError(Exception):
    """A peer does not answer."""


def begin(directory: Path, copy: Path, raft_id: int) -> NodeIdentity:
    """Makes the node's directory, but for its store.

    Args:
        directory: May be there already, without a store.
        copy: What `keep` made.
        raft_id: Of the node.

    Raises:
        AlreadyInitialisedError: There is a store in the directory.
        NotInitialisedError: A file is missing in the copy.
        WrongStoreError: The keys are not those of this node.
        OSError: Something cannot be written.
    """
    pending = directory / NEW_INCARNATION_FILE
    is_begun = pending.exists() and not (directory / INCARNATION_FILE).exists()
    for name in (INCARNATION_FILE, DATABASE_DIRECTORY):
        if (directory / name).exists() and not is_begun:
            raise AlreadyInitialisedError(
                f"{directory / name} exists: this node may still have its log and its vote"
            )
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    put_back(copy, directory)
    if not is_begun:
        replace_file(pending, secrets.token_hex(INCARNATION_BYTES).encode() + b"\n")
    incarnation = bytes.fromhex(pending.read_text())
    return NodeIdentity.with_incarnation(directory, raft_id, incarnation)


async def find_nodes(
    membership: Membership, own: int, ask: AskAmong, read: ReadTable
) -> Membership:
    """Returns the nodes of today, as the others know them.

    Nobody has to be believed: nodes take a recovery only if it names all that they know.

    Args:
        membership: The nodes that were kept with the keys. One of them has to answer.
        own: Raft id of the node that starts anew.
        ask: Asks one of these nodes.
        read: Reads a table of nodes.
    """
    while True:
        others = membership.others(own)
        answers = await asyncio.gather(
            *(ask(others, each, b"") for each in others), return_exceptions=True
        )
        newest = membership
        for answer in answers:
            with suppress(struct.error, ValueError, LedgerError, ConfigError):
                if isinstance(answer, bytes) and (table := Standing.decode(answer).nodes):
                    newest = max(newest, read(table), key=lambda each: each.number)
        if newest is membership:
            return membership
        membership = newest


async def draw_up(
    identity: NodeIdentity,
    others: Collection[int],
    ask: Ask,
    now_ns: int,
    former: Recovery | None = None,
    lost: Collection[int] = (),
) -> tuple[Recovery, int]:
    """Returns what operators have to sign, and how many of them.

    Args:
        identity: Of the node that starts anew.
        others: Raft ids of all other nodes but those that are lost, too.
        ask: Asks one of them.
        now_ns: The present.
        former: What was drawn up before; the answer, if it is still good.
        lost: Raft ids of the nodes that are lost, too.

    Raises:
        RecoveryRefusedError: A node refuses, or does not answer.
    """
    standings = await _ask_all(others, b"", ask)
    incarnations = {raft_id: each.incarnation for raft_id, each in standings.items()}
    incarnations |= dict.fromkeys(lost, LOST)
    incarnations[identity.raft_id] = fingerprint(identity.incarnation)
    newest = max(each.number for each in standings.values())
    quorum = max(each.quorum for each in standings.values())
    if (
        former is not None
        and former.incarnations == incarnations
        and former.until_ns > now_ns
        and all(
            former.number > each.number or former.digest == each.digest
            for each in standings.values()
        )
    ):
        return former, quorum
    drawn_up = Recovery(
        ledger_id=LedgerId(identity.ledger_id),
        until_ns=TimestampNs(now_ns + VALID_NS),
        number=newest + 1,
        raft_id=identity.raft_id,
        incarnations=incarnations,
    )
    return drawn_up, quorum


async def announce(signed: SignedRecovery, others: Collection[int], ask: Ask) -> Standing:
    """Brings the operators' word to all other nodes; returns the answer with the latest term.

    Raises:
        RecoveryRefusedError: A node refuses it, or does not answer.
    """
    standings = await _ask_all(others, signed.encode(), ask)
    return max(standings.values(), key=lambda each: each.term)


def finish(
    directory: Path,
    identity: NodeIdentity,
    signed: SignedRecovery,
    standing: Standing,
    *,
    database: type[Database] = Database,
) -> None:
    """Makes the store; then the node may start.

    Args:
        directory: The node's.
        identity: Of the node.
        signed: The operators' word.
        standing: What `announce` returned.
        database: What keeps the rows.

    Raises:
        OSError: It cannot be written.
    """
    store = directory / DATABASE_DIRECTORY
    if store.exists():
        shutil.rmtree(store)  # half of one, by this function: no node has run on it
    word = signed.encode()
    Store.create(store, identity, term=standing.term, recovery=word, database=database)
    if standing.nodes:
        replace_file(directory / NODES_FILE, standing.nodes)
    if standing.restorations:
        replace_file(directory / RESTORED_FILE, standing.restorations.encode())
    note_copy(directory)
    (directory / NEW_INCARNATION_FILE).rename(directory / INCARNATION_FILE)
    sync_directory(directory)


async def _ask_all(others: Collection[int], request: bytes, ask: Ask) -> dict[int, Standing]:
    if not others:
        raise RecoveryRefusedError(f"no other node has this ledger: {BACK_UP}")
    answers = await asyncio.gather(*(ask(each, request) for each in others), return_exceptions=True)
    found: dict[int, Standing] = {}
    silent: list[str] = []
    for raft_id, answer in zip(others, answers, strict=True):
        if isinstance(answer, SilentError):
            silent.append(f"node {raft_id} does not answer ({answer})")
        elif isinstance(answer, BaseException):
            raise answer
        else:
            try:
                found[raft_id] = Standing.decode(answer)
            except (struct.error, UnicodeDecodeError) as error:
                raise RecoveryRefusedError(f"node {raft_id} makes no sense") from error
    if silent:
        raise RecoveryRefusedError(
            f"{'; '.join(silent)}, and every other node has to. If a majority of them is lost, "
            f"{BACK_UP}"
        )
    if len({each.restorations for each in found.values()}) > 1:
        raise RecoveryRefusedError("the other nodes belong to different restorations of the ledger")
    return found


async def ask_by_tls(
    identity: NodeIdentity, others: Mapping[int, Member], peer: int, request: bytes
) -> bytes:
    """Asks a peer over its peer port; see `Ask`."""
    async with channel_to(identity, peer, others[peer].peer_address) as channel:
        call: aio.UnaryUnaryMultiCallable[bytes, bytes]
        call = channel.unary_unary(f"/{SERVICE}/{RECOVER}")
        try:
            return await call(request, timeout=ANSWER_TIMEOUT_S)
        except aio.AioRpcError as error:
            why = error.details() or error.code().name
            if error.code() is grpc.StatusCode.FAILED_PRECONDITION:
                raise RecoveryRefusedError(f"node {peer} refuses: {why}") from error
            if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                why = "its release is too old"
            raise SilentError(why) from error
