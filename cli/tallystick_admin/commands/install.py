"""The `node request`, `install` and `save-keys` commands, which run on a node's own host."""

import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.text_files import write_text
from tallystick_admin.bundles import REQUEST_FILE, Bundle, KeyRequest, prove_provider
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.genesis import operator_data, operator_facts, operator_key
from tallystick_admin.commands.join_steps import (
    read_join_file,
    require_place,
    write_joining_profile,
)
from tallystick_admin.commands.newcomer import create_request, install_approved, require_certificate
from tallystick_admin.founder_profile import (
    OPERATOR_FILE,
    FounderOperator,
    ProfileFiles,
    profile_facts,
    try_write_profile,
)
from tallystick_cli.support.genesis_file import read_genesis
from tallystick_cli.support.operators.providers import provider_name
from tallystick_cli.support.options import JsonOption
from tallystick_cli.support.output import CommandFailed, Report
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.limits import MAX_NODES, MAX_RAFT_ID
from tallystick_ledger.signing.keys import is_acceptable_key
from tallystick_node.admin.join import FEWEST_DIGITS, FORMAT, complete_join, matches_fingerprint
from tallystick_node.admin.key_backup import (
    WHAT_TO_SAVE,
    back_up_keys,
    backup_advice,
    try_back_up_keys,
)
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.directory_sync import is_unused
from tallystick_node.errors import NodeError
from tallystick_node.peers.identity import (
    GENESIS_FILE,
    IDENTITY_DIRECTORY,
    INCARNATION_FILE,
    NodeIdentity,
)

_Directory = Annotated[Path, typer.Argument(help="Data directory of the node.")]
# A join file names its format within this many bytes.
_HEAD_BYTES: Final = 256


def request(
    directory: _Directory,
    raft_id: Annotated[
        int,
        typer.Option(
            min=1,
            max=MAX_RAFT_ID,
            help="Raft ID of the node: its position among a new ledger's hosts, or else the next "
            "number that `tallystick provider list` shows.",
        ),
    ],
    operator: Annotated[
        str | None,
        typer.Option(
            help="Key file with which you will be an operator of the ledger, from `tallystick key "
            "new`. A founder may pass its hex public key instead."
        ),
    ] = None,
    as_json: JsonOption = False,
    genesis: Annotated[
        Path | None, typer.Option(help="Genesis file of the running ledger to join. Needs --host.")
    ] = None,
    host: Annotated[
        str | None,
        typer.Option(
            help="Address at which other nodes and clients reach the joining node: a host such as "
            "node4.example.org, or HOST:CLIENT_PORT:PEER_PORT."
        ),
    ] = None,
) -> None:
    """Generate a node's keys on its own host, and a request to found or to join a ledger.

    A founder sends the request to whoever runs `tallystick prepare`. To join a running ledger, pass
    --genesis and --host, and send it to the operators, who run `tallystick node admit`.
    """
    own = None if operator is None else _parse_operator(operator)
    if (genesis is None) != (host is None):
        raise InvalidArgument(
            "--genesis and --host belong together.",
            advice="Pass both to join a running ledger, and neither to found a new one.",
        )
    with command_errors(directory):
        if not is_unused(directory):
            raise CommandFailed(f"{directory} is not empty: a node needs its own directory.")
        if genesis is None or host is None:
            report = _request_as_founder(directory, raft_id, own)
        else:
            report = _request_as_newcomer(directory, raft_id, own, genesis, host)
    report.print(as_json=as_json)


def _request_as_founder(directory: Path, raft_id: int, own: FounderOperator | None) -> Report:
    if raft_id > MAX_NODES:
        raise InvalidArgument(
            f"Invalid --raft-id for a founder: {raft_id}. Expected a number from 1 to {MAX_NODES}.",
            advice="To join a running ledger, pass --genesis and --host.",
        )
    path, created = directory / REQUEST_FILE, KeyRequest.create(directory, raft_id, time.time_ns())
    if own is not None:
        own.write(directory)
        created = created.with_operator(own.public_key, directory)
    if own is not None and own.file is not None:
        with suppress(ConfigurationError):  # a founder's request needs only the public key
            created = replace(created, proofs=[prove_provider(raft_id, directory, Path(own.file))])
    write_text(path, created.text)
    return Report(
        {"raft_id": raft_id, "file": str(path), "operator_key": own and own.public_key.hex()},
        f"Send {path}, which contains no secrets, to whoever prepares the ledger. Install the "
        f"bundle that you get back: tallystick node install node-{raft_id}.zip {directory} "
        "--fingerprint DIGITS",
        [("operator key", own.public_key.hex())] if own else [],
    )


def _request_as_newcomer(
    directory: Path, raft_id: int, own: FounderOperator | None, genesis_file: Path, host: str
) -> Report:
    path, genesis, place = directory / REQUEST_FILE, read_genesis(genesis_file), require_place(host)
    if own is not None and own.file is None:
        raise InvalidArgument(
            "To join a running ledger, --operator must be a key file, which signs the request.",
            advice="To keep the key off this host, omit --operator, and later run `tallystick "
            "provider request-key` where the key is.",
        )
    key_file = Path(own.file) if own and own.file else None
    created = create_request(directory, raft_id, genesis, place, key_file)
    if own is not None:
        own.write(directory)
    write_text(path, created.text)
    data = {"raft_id": raft_id, "file": str(path), "operator_key": own and own.public_key.hex()}
    return Report(
        data | {"fingerprint": created.fingerprint},
        f"Send {path}, which contains no secrets, to the operators, and share the fingerprint over "
        "a separate channel. Install the file that you get back: tallystick node install FILE "
        f"{directory} --fingerprint DIGITS",
        [
            ("ledger", genesis.ledger_id.hex()),
            *([("operator key", own.public_key.hex())] if own else []),
            ("fingerprint", created.fingerprint),
        ],
    )


def _parse_operator(text: str) -> FounderOperator:
    key = operator_key(text)
    if not is_acceptable_key(key):
        raise InvalidArgument(
            f"Invalid --operator value: {text} is not an Ed25519 public key.",
            advice="Pass the file that `tallystick key new` wrote, or the key that it printed.",
        )
    file = Path(text).expanduser()
    return FounderOperator(key, str(file.absolute()) if file.is_file() else None)


def install(
    file: Annotated[
        Path, typer.Argument(help="Bundle from `tallystick prepare`, or request from `node admit`.")
    ],
    directory: _Directory,
    fingerprint: Annotated[
        str | None,
        typer.Option(
            help=f"At least {FEWEST_DIGITS} digits of the fingerprint that `prepare` or `node "
            "admit` printed, obtained separately. Required after a `node request`."
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Create a node and a client profile from a bundle or an approved request.

    A bundle is deleted, and must be installed only once. To replace a node's lost directory, use
    `node recover`.
    """
    with command_errors(directory):
        if _is_join_file(file):
            _install_newcomer(file, directory, fingerprint, as_json=as_json)
            return
        bundle = Bundle.read(file)
        if fingerprint is not None or not bundle.has_keys:
            _check_fingerprint(fingerprint, bundle.fingerprint)
        if own := FounderOperator.read(directory):
            own.require_in(bundle.genesis)
        bundle.install(directory)
        kept, warning = try_back_up_keys(directory)
        profile = try_write_profile(
            ProfileFiles.of_bundle(bundle), directory, own.file if own else None
        )
        for name in (REQUEST_FILE, OPERATOR_FILE):
            (directory / name).unlink(missing_ok=True)
    if file.is_file() and not file.is_symlink():  # not a pipe, or /dev/stdin
        with suppress(OSError):
            file.unlink()
    if file.is_file():
        typer.echo(f"Warning: {file} was not deleted. Delete the bundle yourself.", err=True)
    data = {
        "directory": str(directory),
        "raft_id": bundle.raft_id,
        "ledger_id": bundle.genesis.ledger_id.hex(),
        "fingerprint": bundle.fingerprint,
        "kept": kept and str(kept),
        "profile": profile and str(profile),
        **operator_data(bundle.genesis),
    }
    facts = [
        ("ledger", bundle.genesis.ledger_id.hex()),
        ("fingerprint", bundle.fingerprint),
        *operator_facts(bundle.genesis, _key_notes(bundle, own)),
        *profile_facts(profile),
    ]
    check = "" if bundle.has_keys else " once you know who holds each operator key"
    Report(
        data,
        f"{directory} is node {bundle.raft_id}; run it{check}. The ledger starts once all its "
        "nodes run. Never install this bundle again: if the directory is lost, use "
        "`tallystick node recover`.",
        facts,
    ).print(as_json=as_json)
    if kept is None or not (as_json or bundle.has_keys):
        typer.echo(warning, err=True)
    elif not as_json:  # `prepare` has written a key backup too
        typer.echo(WHAT_TO_SAVE, err=True)


def _key_notes(bundle: Bundle, own: FounderOperator | None) -> dict[PublicKey, str]:
    """Says of each operator key whose it is."""
    founders = Membership.from_genesis(bundle.genesis).members.values()
    nodes = {(each.raft_id, each.ledger_key) for each in founders}
    proofs = (each for each in bundle.proofs if (each.raft_id, each.ledger_key) in nodes)
    notes = {each.operator_key: provider_name(each.raft_id) for each in proofs}
    return notes | ({own.public_key: "yours"} if own else {})


def _is_join_file(file: Path) -> bool:
    """Reads only a regular file, because a pipe cannot be read twice."""
    if not file.is_file():
        return False
    with file.open("rb") as content:
        return FORMAT.encode() in content.read(_HEAD_BYTES)


def _install_newcomer(file: Path, directory: Path, typed: str | None, *, as_json: bool) -> None:
    with command_errors(file):
        approved = read_join_file(file)
        require_certificate(approved)  # until then, nobody has a fingerprint to share
        _check_fingerprint(typed, approved.approval_fingerprint)
        install_approved(approved, directory)
    own = FounderOperator.read(directory)
    profile = write_joining_profile(approved, directory, own.file if own else None)
    complete_join(directory)
    kept, advice = try_back_up_keys(directory)
    for name in (REQUEST_FILE, OPERATOR_FILE):
        (directory / name).unlink(missing_ok=True)
    ledger_id = approved.genesis.ledger_id.hex()
    data = {"directory": str(directory), "raft_id": approved.raft_id, "ledger_id": ledger_id}
    Report(
        data | {"kept": kept and str(kept), "profile": profile and str(profile)},
        f"{directory} is node {approved.raft_id}; run it. It copies the log once a quorum has "
        "approved it. If the other nodes have an [archive] section, first copy that into "
        f"{directory / CONFIG_FILE}.",
        [("ledger", ledger_id), *profile_facts(profile)],
    ).print(as_json=as_json)
    if kept is None or not as_json:
        typer.echo(advice, err=True)


def _check_fingerprint(typed: str | None, fingerprint: str) -> None:
    """A file without keys may travel openly, and anybody can make one for a provider's keys."""
    if not matches_fingerprint(typed or "", fingerprint):
        raise InvalidArgument(
            "The file's fingerprint was not confirmed, so nothing was installed.",
            advice=f"Get at least {FEWEST_DIGITS} digits from whoever sent you the file, over a "
            "separate channel, and pass them with --fingerprint. Each file has its own "
            "fingerprint. If the digits for this file do not match, it was altered in transit.",
        )


def _is_other_node(target: Path, identity: NodeIdentity) -> bool:
    """Returns whether a directory has keys, other than an earlier backup of this node's."""
    if not (target / IDENTITY_DIRECTORY).exists():
        return False
    with suppress(OSError, NodeError):
        is_same_ledger = (target / GENESIS_FILE).read_bytes() == identity.genesis_bytes
        return not is_same_ledger or NodeConfig.load(target).raft_id != identity.raft_id
    return True


def save_keys(
    directory: _Directory,
    target: Annotated[
        Path | None,
        typer.Argument(help="Directory for the key backup. Default: keep/ next to the node."),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Write or update a node's key backup. The node may be running."""
    with command_errors(directory):
        identity = NodeIdentity.load(directory, NodeConfig.load(directory).raft_id)
        if target is not None and (target / INCARNATION_FILE).exists():
            raise InvalidArgument(
                f"{target} is a node's directory.", advice="Choose another directory."
            )
        if target is not None and _is_other_node(target, identity):
            raise InvalidArgument(
                f"{target} has the keys of another node.",
                advice="Give each node's key backup its own directory.",
            )
        copy = back_up_keys(directory, target)
    Report({"kept": str(copy)}, backup_advice(copy)).print(as_json=as_json)
