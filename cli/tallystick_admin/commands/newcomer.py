"""How `node request` and `node install` add a provider to a running ledger.

The request is a join file (tallystick_node/admin/join.py) with two proposals: one for the node, and
one for the provider's operator key. Both keys stay on the newcomer's machine. A copy of the request
stays in the node's directory until the installation is complete, so a node is installed only once,
and only with the proposals that its owner made.
"""

import time
from dataclasses import replace
from pathlib import Path

from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import read_key_file, write_key_file
from tallystick.texts.text_files import read_text, write_text
from tallystick_admin.addresses import NodeAddresses
from tallystick_admin.bundles import prove_provider, remove_unused_store
from tallystick_admin.commands.join_steps import initialise_joining, make_keys
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import PrincipalId, PublicKey, Signature, joined_operator_principal
from tallystick_ledger.records import NodeOperation, Principal, PrincipalType
from tallystick_ledger.signing.keys import prove_possession
from tallystick_node.admin.join import JOINING_FILE, VALID_NS, JoinFile
from tallystick_node.config import CONFIG_FILE
from tallystick_node.directory_sync import replace_file
from tallystick_node.errors import JoiningError
from tallystick_node.peers.certificates import is_valid_certificate
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    IDENTITY_DIRECTORY,
    INCARNATION_FILE,
)


def new_operator(genesis: Genesis, key_file: Path) -> Principal:
    """Returns the proposal that makes a key an operator. See `assign_key`."""
    principal = joined_operator_principal(genesis.ledger_id, read_key_file(key_file).key.public_key)
    return Principal(PrincipalType.OPERATOR, *assign_key(genesis, key_file, principal), principal)


def assign_key(
    genesis: Genesis, key_file: Path, operator: PrincipalId
) -> tuple[PublicKey, Signature]:
    """Notes an operator in a key's file, and returns the key with its proof of possession.

    Raises:
        InvalidArgument: The key belongs to somebody else.
    """
    held = read_key_file(key_file)
    if held.key.public_key in genesis.operators or held.principal not in {None, operator}:
        raise InvalidArgument(
            f"The key in {key_file} is already in use.",
            advice="Create a new one with `tallystick key new FILE`.",
        )
    possession = prove_possession(held.signer(operator).key, genesis.ledger_id, operator)
    write_key_file(key_file, replace(held, principal=operator), replace=True)
    return held.key.public_key, possession


def create_request(
    directory: Path,
    raft_id: int,
    genesis: Genesis,
    place: NodeAddresses,
    key_file: Path | None,
) -> JoinFile:
    """Generates the node's keys in `directory`, and returns the request to join with them."""
    operator = None if key_file is None else new_operator(genesis, key_file)
    blank = JoinFile(genesis, raft_id, time.time_ns() + VALID_NS, b"", b"")
    request = make_keys(blank, directory, place, NodeOperation.INVITE)
    if key_file is not None and operator is not None:
        proof = prove_provider(raft_id, directory, key_file)
        request = replace(request, operator_order=operator.encode(), providers=(proof.text,))
    write_text(directory / JOINING_FILE, request.text)
    return request


def require_certificate(approved: JoinFile) -> None:
    """Raises `JoiningError` unless one of the file's CAs has certified its node."""
    key = approved.details.keys.transport_identity
    if not is_valid_certificate(approved.certificate, key, approved.authorities):
        raise JoiningError(
            "the file has no certificate yet: ask a provider that holds a certificate authority "
            "to run `tallystick node admit` on it"
        )


def install_approved(approved: JoinFile, directory: Path) -> None:
    """Creates the node from its approved request. `complete_join` then ends the installation.

    Until then, it can be repeated.

    Raises:
        CommandFailed: The directory has no request.
        JoiningError: The file answers another request, or is not ready.
    """
    if not (directory / JOINING_FILE).exists():
        is_installed = (directory / INCARNATION_FILE).exists()
        raise CommandFailed(
            f"{directory} is already installed."
            if is_installed
            else f"{directory} has no request.",
            advice="Start the node with `tallystick node run`."
            if is_installed
            else "Pass the directory that `tallystick node request` created.",
        )
    own = JoinFile.parse(read_text(directory / JOINING_FILE))
    if (approved.genesis, approved.fingerprint) != (own.genesis, own.fingerprint):
        raise JoiningError(f"the file answers another request than that of {directory}")
    require_certificate(approved)
    replace_file(directory / IDENTITY_DIRECTORY / CA_CERTIFICATE_FILE, approved.authorities)
    if (directory / CONFIG_FILE).exists():  # written last, so only now can the node have started
        write_text(directory / JOINING_FILE, approved.text)
        return
    remove_unused_store(directory)
    initialise_joining(approved, directory)
