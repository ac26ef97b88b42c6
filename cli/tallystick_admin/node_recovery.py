"""Node recovery: lets a node that lost its directory rejoin under the same Raft id.

The keys survive in the key backup (key_backup.py). The log, the vote and all other persistent Raft
state are lost.

1. `begin_recovery` restores the keys into a new directory and generates a new incarnation.
2. `find_nodes` discovers the current membership. `draft_statement` queries every peer and drafts
the
   recovery statement for the operators to sign.
3. `announce_recovery` sends the signed statement to every peer. From then on, peers accept the new
   incarnation and reject the old one (peers/node_recovery.py).
4. `finish_recovery` creates the store, in the highest term that any peer has reached.

The node then starts and catches up like any follower. It neither votes nor campaigns until every
peer has reported its last log position and the node's own log has caught up with those positions
(consensus/stale_replica.py).

**Every** peer must therefore respond. An entry committed with the lost node's acknowledgement is on
at least one of them, provided that a majority survived throughout. If two of three nodes are lost,
it may be gone. Each step can be repeated, also after a crash: the directory cannot start as a node
until `finish_recovery` completes.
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
from tallystick_ledger.governance.restore import lineage, parse_all
from tallystick_ledger.ids import LedgerId, TimestampNs
from tallystick_node.admin.key_backup import restore_missing_files
from tallystick_node.consensus.stale_replica import mark_copy
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import AlreadyInitialisedError, ConfigError, RecoveryRefusedError
from tallystick_node.peers.grpc_channels import open_peer_channel
from tallystick_node.peers.identity import (
    DATABASE_DIRECTORY,
    INCARNATION_BYTES,
    INCARNATION_FILE,
    NODES_FILE,
    RESTORED_FILE,
    NodeIdentity,
)
from tallystick_node.peers.node_recovery import BACK_UP, RecoveryResponse
from tallystick_node.peers.wire import RECOVER, SERVICE
from tallystick_node.storage import Store
from tallystick_node.storage.database import Database
from tallystick_proto.durable_files import sync_directory

# Holds the new incarnation until `finish_recovery` completes.
NEW_INCARNATION_FILE: Final = f"{INCARNATION_FILE}.new"
ANSWER_TIMEOUT_S: Final = 15.0

Ask = Callable[[int, bytes], Awaitable[bytes]]
"""Sends a recovery request to a peer. Raises RecoveryRefusedError or PeerUnreachableError."""


AskAmong = Callable[[Mapping[int, Member], int, bytes], Awaitable[bytes]]
"""Like `Ask`, but the first argument supplies the peers' addresses."""

ReadTable = Callable[[bytes], Membership]


class PeerUnreachableError(Exception):
    """A peer did not respond to a recovery request."""


def begin_recovery(directory: Path, copy: Path, raft_id: int) -> NodeIdentity:
    """Restores the node's keys from a backup and creates a pending new incarnation.

    `directory` may exist. `copy` is the key backup created by `keep`.

    Raises:
        AlreadyInitialisedError: The directory contains a store.
        NotInitialisedError: A file is missing from the key backup.
        WrongStoreError: The keys belong to a different node.
        OSError: A file cannot be written.
    """
    pending = directory / NEW_INCARNATION_FILE
    is_begun = pending.exists() and not (directory / INCARNATION_FILE).exists()
    for name in (INCARNATION_FILE, DATABASE_DIRECTORY):
        if (directory / name).exists() and not is_begun:
            raise AlreadyInitialisedError(
                f"{directory / name} exists, so recovery is not allowed: this node "
                "may still have its log and its vote"
            )
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    restore_missing_files(copy, directory)
    if not is_begun:
        replace_file(pending, secrets.token_hex(INCARNATION_BYTES).encode() + b"\n")
    incarnation = bytes.fromhex(pending.read_text())
    return NodeIdentity.with_incarnation(directory, raft_id, incarnation)


async def find_nodes(
    membership: Membership, own: int, ask: AskAmong, read: ReadTable
) -> Membership:
    """Returns the newest membership found by querying peers, and the peers that they list.

    Starts from the key backup's `membership`, of which at least one member must respond. `own` is
    the recovering node's Raft id. The responses need not be trusted: a peer accepts a recovery only
    if it lists every node that the peer knows.
    """
    while True:
        others = membership.others(own)
        answers = await asyncio.gather(
            *(ask(others, each, b"") for each in others), return_exceptions=True
        )
        newest = membership
        for answer in answers:
            with suppress(struct.error, ValueError, LedgerError, ConfigError):
                if isinstance(answer, bytes) and (table := RecoveryResponse.decode(answer).nodes):
                    newest = max(newest, read(table), key=lambda each: each.revision)
        if newest is membership:
            return membership
        membership = newest


async def draft_statement(
    identity: NodeIdentity,
    others: Collection[int],
    ask: Ask,
    now_ns: int,
    former: Recovery | None = None,
    lost: Collection[int] = (),
) -> tuple[Recovery, int]:
    """Returns the recovery statement to sign and the number of signatures required.

    `lost` are the Raft ids of other nodes that also lost their data, and `others` those of all
    remaining peers. A `former` draft is returned if it is still valid.

    Raises:
        RecoveryRefusedError: A peer rejected the request or did not respond.
    """
    standings = await _query_peers(others, b"", ask)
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


async def announce_recovery(
    signed: SignedRecovery, others: Collection[int], ask: Ask
) -> RecoveryResponse:
    """Sends the signed recovery to all peers and returns the highest-term response.

    Raises:
        RecoveryRefusedError: A peer rejected the recovery or did not respond.
    """
    standings = await _query_peers(others, signed.encode(), ask)
    return max(standings.values(), key=lambda each: each.term)


def finish_recovery(
    directory: Path,
    identity: NodeIdentity,
    signed: SignedRecovery,
    standing: RecoveryResponse,
    *,
    database: type[Database] = Database,
) -> None:
    """Creates the recovered node's empty store and activates its new incarnation.

    `standing` is the response that `announce_recovery` returned. Afterwards the node can start.

    Raises:
        OSError: The store cannot be written.
    """
    store = directory / DATABASE_DIRECTORY
    if store.exists():
        shutil.rmtree(store)  # left by an interrupted call, so no node has run on it
    word = signed.encode()
    Store.create(store, identity, term=standing.term, recovery=word, database=database)
    if standing.nodes:
        replace_file(directory / NODES_FILE, standing.nodes)
    if standing.restorations:
        replace_file(directory / RESTORED_FILE, standing.restorations.encode())
    mark_copy(directory)
    (directory / NEW_INCARNATION_FILE).rename(directory / INCARNATION_FILE)
    sync_directory(directory)


async def _query_peers(
    others: Collection[int], request: bytes, ask: Ask
) -> dict[int, RecoveryResponse]:
    if not others:
        raise RecoveryRefusedError(f"the ledger has no other node to recover from: {BACK_UP}")
    answers = await asyncio.gather(*(ask(each, request) for each in others), return_exceptions=True)
    found: dict[int, RecoveryResponse] = {}
    silent: list[str] = []
    for raft_id, answer in zip(others, answers, strict=True):
        if isinstance(answer, PeerUnreachableError):
            silent.append(f"node {raft_id} did not respond ({answer})")
        elif isinstance(answer, BaseException):
            raise answer
        else:
            try:
                found[raft_id] = RecoveryResponse.decode(answer)
            except (struct.error, UnicodeDecodeError) as error:
                raise RecoveryRefusedError(f"node {raft_id} sent a malformed response") from error
    if silent:
        lost = " ".join(f"--lost {each}" for each in others if each not in found)
        raise RecoveryRefusedError(
            f"{'; '.join(silent)}. Recovery requires a response from every other node. If they "
            f"are lost, absent from a restore, or were never installed, add {lost}. If they "
            "have moved or left, pass the ledger's profile with --profile. If they are running, "
            "this node's certificate may be expired or from a replaced CA: run "
            "`tallystick node renew NODE --authority CA` on the new directory, and try again. If "
            f"a majority of the nodes is lost, {BACK_UP}"
        )
    if len({_restore_epoch(each.restorations) for each in found.values()}) > 1:
        raise RecoveryRefusedError(
            "the other nodes were restored from different backups of the ledger"
        )
    return found


def _restore_epoch(restorations: str) -> bytes:
    """Identifies a peer's restores. Nodes of one restore may hold different signatures of it."""
    try:
        return lineage(b"", parse_all(restorations))
    except LedgerError:
        return restorations.encode()


async def request_over_tls(
    identity: NodeIdentity,
    others: Mapping[int, Member],
    peer: int,
    request: bytes,
    addresses_of: Callable[[Member], tuple[str, ...]] = lambda member: (member.peer_address,),
) -> bytes:
    """Sends a recovery request to a peer over mutual TLS and returns the response.

    The peer's addresses are tried in order.
    """
    reasons = []
    for address in addresses_of(others[peer]):
        try:
            return await _send_request(identity, peer, address, request)
        except PeerUnreachableError as error:
            reasons.append(f"{address}: {error}")
    raise PeerUnreachableError("; ".join(reasons) or "its address is unknown")


async def _send_request(identity: NodeIdentity, peer: int, address: str, request: bytes) -> bytes:
    async with open_peer_channel(identity, peer, address) as channel:
        call: aio.UnaryUnaryMultiCallable[bytes, bytes]
        call = channel.unary_unary(f"/{SERVICE}/{RECOVER}")
        try:
            return await call(request, timeout=ANSWER_TIMEOUT_S)
        except aio.AioRpcError as error:
            why = error.details() or error.code().name
            if error.code() is grpc.StatusCode.FAILED_PRECONDITION:
                raise RecoveryRefusedError(f"node {peer} rejected the recovery: {why}") from error
            raise PeerUnreachableError(why) from error
