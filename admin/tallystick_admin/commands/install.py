"""The `node request`, `install` and `save-keys` commands, which run on a node's own host."""

import shlex
import time
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from tallystick.cli.support.options import JsonOption
from tallystick.cli.support.output import CommandFailed, Report
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.text_files import write_text
from tallystick_admin.bundles import REQUEST_FILE, Bundle, KeyRequest
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.genesis import operator_data, operator_facts, operator_key
from tallystick_admin.founder_profile import OPERATOR_FILE, FounderOperator, write_founder_profile
from tallystick_ledger.limits import MAX_NODES
from tallystick_ledger.signing.keys import is_acceptable_key
from tallystick_node.admin.join import FEWEST_DIGITS, matches_fingerprint
from tallystick_node.admin.key_backup import back_up_keys, backup_advice, try_back_up_keys
from tallystick_node.config import NodeConfig
from tallystick_node.directory_sync import is_unused
from tallystick_node.errors import NodeError
from tallystick_node.peers.identity import (
    GENESIS_FILE,
    IDENTITY_DIRECTORY,
    INCARNATION_FILE,
    NodeIdentity,
)

_Directory = Annotated[Path, typer.Argument(help="Data directory of the node.")]


def request(
    directory: _Directory,
    raft_id: Annotated[
        int,
        typer.Option(
            min=1, max=MAX_NODES, help="Raft ID of the node: its position among the ledger's hosts."
        ),
    ],
    operator: Annotated[
        str | None,
        typer.Option(
            help="Key file or hex public key with which you will be an operator of the ledger. "
            "`tallystick key new` creates a key file."
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Generate a founding node's keys on its own host, and a request for `tallystick prepare`."""
    path = directory / REQUEST_FILE
    own = None if operator is None else _parse_operator(operator)
    with command_errors(directory):
        if not is_unused(directory):
            raise CommandFailed(f"{directory} is not empty: a node needs its own directory.")
        created = KeyRequest.create(directory, raft_id, time.time_ns())
        if own is not None:
            own.write(directory)
            created = created.with_operator(own.public_key, directory)
        write_text(path, created.text)
    Report(
        {"raft_id": raft_id, "file": str(path), "operator_key": own and own.public_key.hex()},
        f"Send {path}, which contains no secrets, to whoever prepares the ledger. Install the "
        f"bundle that you get back: tallystick node install node-{raft_id}.zip {directory} "
        "--fingerprint DIGITS",
        [("operator key", own.public_key.hex())] if own else [],
    ).print(as_json=as_json)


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
    file: Annotated[Path, typer.Argument(help="Bundle written by `tallystick prepare`.")],
    directory: _Directory,
    fingerprint: Annotated[
        str | None,
        typer.Option(
            help=f"At least {FEWEST_DIGITS} digits of the fingerprint that `prepare` printed, "
            "obtained separately. Required for a bundle that answers a `node request`."
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Create a founding node and a client profile from a bundle, and delete the bundle.

    Install a bundle only once. To replace a node's lost directory, use `node recover`.
    """
    with command_errors(directory):
        bundle = Bundle.read(file)
        _check_fingerprint(bundle, fingerprint)
        if own := FounderOperator.read(directory):
            own.require_in(bundle.genesis)
        bundle.install(directory)
        kept, warning = try_back_up_keys(directory)
        profile = _try_write_profile(bundle, directory, own)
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
        *operator_facts(bundle.genesis, {own.public_key: "yours"} if own else {}),
    ]
    if profile is not None:
        facts.append(("profile", f"tallystick status --profile {shlex.quote(str(profile))}"))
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


def _try_write_profile(bundle: Bundle, directory: Path, own: FounderOperator | None) -> Path | None:
    """Only warns of a failure, because the node is installed and cannot be installed again."""
    try:
        return write_founder_profile(bundle, directory, own.file if own else None)
    except (OSError, ConfigurationError) as error:
        advice = "Use the folder client/ that `tallystick prepare` wrote."
        typer.echo(f"Warning: no profile was written ({error}). {advice}", err=True)
        return None


def _check_fingerprint(bundle: Bundle, typed: str | None) -> None:
    """A bundle without keys may travel openly, and anybody can make one for a founder's keys."""
    if typed is None and bundle.has_keys:
        return
    if not matches_fingerprint(typed or "", bundle.fingerprint):
        raise InvalidArgument(
            "The bundle's fingerprint was not confirmed, so nothing was installed.",
            advice=f"Get at least {FEWEST_DIGITS} digits from whoever prepared the ledger, over a "
            "separate channel, and pass them with --fingerprint. If they do not match, the bundle "
            "was altered in transit.",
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
