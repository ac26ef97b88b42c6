"""`tallystick genesis`: creates and inspects a ledger's genesis file."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from tallystick import marketplace
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.keys.keyfile import read_key_file
from tallystick.texts.members_files import find_history
from tallystick_admin.commands.options import HoldRetentionOption, ReferenceDaysOption
from tallystick_admin.genesis_parameters import (
    DEFAULT_HOLD_RETENTION_S,
    DEFAULT_LIFETIME_S,
    DEFAULT_REFERENCE_DAYS,
    GenesisParameters,
)
from tallystick_admin.local_cluster import local_cluster
from tallystick_cli.support.formatting import format_duration
from tallystick_cli.support.genesis_file import read_genesis
from tallystick_cli.support.operators.group import minority_warnings
from tallystick_cli.support.output import CommandFailed, Report
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.limits import KEY_BYTES
from tallystick_ledger.proofs import checkpoints
from tallystick_ledger.rules import Rules

app = typer.Typer(no_args_is_help=True, help="Create or show a ledger's genesis file.")

_Json = Annotated[bool, typer.Option("--json", help="Print the result as one JSON object.")]
_GENESIS_FILE = "genesis.bin"
ORIGIN = "tallystick.local/ledger"


class Template(StrEnum):
    """The templates accepted by `genesis new --template`."""

    MARKETPLACE = "marketplace"


@app.command()
def new(
    path: Annotated[
        Path,
        typer.Argument(
            help="Genesis file to create, such as genesis.bin. With --template, the directory to "
            "create."
        ),
    ],
    operator: Annotated[
        list[str] | None,
        typer.Option(
            help="Operator's key file or hex public key. Repeatable. With --template and no "
            "--node, these are added to the generated operator."
        ),
    ] = None,
    node: Annotated[
        list[str] | None,
        typer.Option(
            help="Initial node, as RAFT_ID:TRANSPORT_IDENTITY:LEDGER_KEY:COSIGNER_KEY from "
            "`tallystick node keys`. Repeatable."
        ),
    ] = None,
    template: Annotated[
        Template | None,
        typer.Option(
            help="Template of a plan file to write for `tallystick marketplace set-up`. Without "
            "--node, also prepares three local nodes for `tallystick cluster up`."
        ),
    ] = None,
    origin: Annotated[
        str, typer.Option(help="Public name of the ledger, using the characters a-z 0-9 . - /")
    ] = ORIGIN,
    quorum: Annotated[
        int | None,
        typer.Option(
            help="Number of operators that must sign ledger-wide changes: new operators and "
            "their keys, AUDIT keys, time zones and rules upgrades. Required for several operators."
        ),
    ] = None,
    max_lifetime_s: Annotated[
        int, typer.Option(help="Maximum time for which a signed envelope stays valid, in seconds.")
    ] = DEFAULT_LIFETIME_S,
    reference_days: ReferenceDaysOption = None,
    hold_retention_s: HoldRetentionOption = None,
    as_json: _Json = False,
) -> None:
    """Create the genesis file of a new ledger. Its hash becomes the ledger's ID."""
    generated = int(template is not None and not node)
    if quorum is None and len(operator or ()) + generated > 1:
        raise InvalidArgument(
            "Without --quorum, each operator could control the ledger alone.",
            advice="Pass --quorum with the number of operators that must agree.",
        )
    terms = GenesisParameters(
        origin=origin,
        operators=tuple(operator_key(each) for each in operator or ()),
        operator_quorum=1 if quorum is None else quorum,
        max_lifetime_s=max_lifetime_s,
        reference_days=reference_days or DEFAULT_REFERENCE_DAYS,
        hold_retention_s=hold_retention_s or DEFAULT_HOLD_RETENTION_S,
    )
    file = path if template is None else path / _GENESIS_FILE
    plan = file.with_name(marketplace.PLAN_FILE)
    if template is not None:
        _require_new(plan)
    if template is not None and not node:
        genesis = local_cluster(path, "`tallystick genesis new` without --node").create(terms)
    else:
        genesis = _build_genesis(terms, node or ())
        if template is not None:
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
        _write(file, genesis.encode())
    if template is not None:
        _write(plan, marketplace.TEMPLATE.encode())
    _build_report(file, genesis).print(as_json=as_json)


@app.command()
def show(
    path: Annotated[Path, typer.Argument(help="Genesis file to show.")], as_json: _Json = False
) -> None:
    """Show the contents of a genesis file and its ledger ID."""
    _build_report(path, read_genesis(path)).print(as_json=as_json)


@app.command()
def policy(
    path: Annotated[Path, typer.Argument(help="Genesis file of the ledger.")],
    quorum: Annotated[
        int | None, typer.Option(min=1, help="Number of nodes that must cosign. Default: all.")
    ] = None,
    members: Annotated[
        Path | None,
        typer.Option(
            help="Members file from `tallystick members save`. Default: the one that is cached "
            "beside the genesis file, if any."
        ),
    ] = None,
    size: Annotated[
        int | None,
        typer.Option(min=0, help="Log size in the receipt's checkpoint. Default: the latest."),
    ] = None,
) -> None:
    """Print the ledger's trust policy in C2SP tlog-policy format, for third-party receipt
    verifiers.
    """
    genesis = read_genesis(path)
    history = find_history(genesis, members, path.parent)
    membership = history.newest if size is None else history.at(size)
    if quorum is not None and quorum > len(membership.voters):
        raise InvalidArgument(
            f"--quorum is too large: the ledger has {len(membership.voters)} nodes."
        )
    typer.echo(checkpoints.policy(genesis, quorum, membership), nl=False)


def _build_report(path: Path, genesis: Genesis) -> Report:
    data = {
        "path": str(path),
        "ledger_id": genesis.ledger_id.hex(),
        "origin": genesis.origin,
        **operator_data(genesis),
        "rules_version": genesis.rules_version,
        "nodes": [
            {
                "raft_id": node.raft_id,
                "transport_identity": node.transport_identity.hex(),
                "ledger_key": node.ledger_key.hex(),
                "cosigner_key": node.cosigner_key.hex(),
            }
            for node in genesis.nodes
        ],
        "max_lifetime_ns": genesis.max_lifetime_ns,
        "reference_window_ns": genesis.reference_window_ns,
        "hold_max_lifetime_ns": genesis.hold_max_lifetime_ns,
        "hold_retention_ns": genesis.hold_retention_ns,
        "caps": asdict(genesis.caps),
        "predecessor": None if genesis.predecessor is None else genesis.predecessor.ledger_id.hex(),
    }
    facts = [
        ("origin", genesis.origin),
        *operator_facts(genesis, {}),
        ("rules", f"version {genesis.rules_version} at genesis"),
        *((f"node {node.raft_id}", node.ledger_key.hex()) for node in genesis.nodes),
        (
            "idempotency keys",
            f"kept for {format_duration(genesis.reference_window_ns)}",
        ),
        ("envelope lifetime", f"up to {format_duration(genesis.max_lifetime_ns)}"),
        ("hold lifetime", f"up to {format_duration(genesis.hold_max_lifetime_ns)}"),
        ("closed holds", f"kept for {format_duration(genesis.hold_retention_ns)}"),
    ]
    return Report(data, f"Ledger {genesis.ledger_id.hex()}", facts)


def operator_data(genesis: Genesis) -> dict[str, object]:
    return {
        "operators": [key.hex() for key in genesis.operators],
        "operator_quorum": genesis.operator_quorum,
    }


def operator_facts(genesis: Genesis, notes: Mapping[PublicKey, str]) -> list[tuple[str, str]]:
    """Returns a report's lines for the quorum and all operator keys, with a note for some keys."""
    keys = (f"{x.hex()} ({notes[x]})" if x in notes else x.hex() for x in genesis.operators)
    warnings = minority_warnings(len(genesis.operators), genesis.operator_quorum)
    has_quorum = Rules.of(genesis.rules_version).operators_agree
    return [
        ("operators", f"{len(genesis.operators)}; {_describe_quorum(genesis)}"),
        *(("operator key", each) for each in keys),
        *(("warning", each) for each in warnings if has_quorum),
    ]


def _describe_quorum(genesis: Genesis) -> str:
    quorum = genesis.operator_quorum
    if quorum == 1 or not Rules.of(genesis.rules_version).operators_agree:
        return "each can act alone"
    return f"{quorum} must sign each proposal"


def _build_genesis(terms: GenesisParameters, nodes: Sequence[str]) -> Genesis:
    if not nodes or not terms.operators:
        raise InvalidArgument(
            "A genesis requires at least one --operator and one --node.", advice="See --help."
        )
    try:
        return terms.genesis(os.urandom(32), [_parse_node(each) for each in nodes])
    except LedgerError as error:
        raise InvalidArgument(f"Invalid genesis: {error}.") from error


def _require_new(path: Path) -> None:
    if path.exists():
        raise ConfigurationError(
            f"{path} already exists.",
            advice="Choose another directory, so that the existing plan is not overwritten.",
        )


def _write(path: Path, content: bytes) -> None:
    try:
        with path.open("xb") as file:
            file.write(content)
    except FileExistsError as error:
        raise ConfigurationError(
            f"{path} already exists.",
            advice="Choose another name, so that the existing genesis is not overwritten.",
        ) from error
    except OSError as error:
        raise CommandFailed(f"Failed to write {path}: {error.strerror}.") from error


def operator_key(text: str) -> PublicKey:
    """Returns the public key for an `--operator` value, which is a hex key or a key file."""
    if len(text.strip()) == 2 * KEY_BYTES:
        try:
            return PublicKey(bytes.fromhex(text.strip()))
        except ValueError:
            pass  # not hex, so treat it as a file name
    return read_key_file(Path(text)).key.public_key


def _parse_node(text: str) -> GenesisNode:
    parts = text.split(":")
    try:
        raft_id, transport_identity, ledger_key, cosigner_key = parts
        return GenesisNode(
            int(raft_id),
            bytes.fromhex(transport_identity),
            PublicKey(bytes.fromhex(ledger_key)),
            PublicKey(bytes.fromhex(cosigner_key)),
        )
    except ValueError as error:
        raise InvalidArgument(
            f"Invalid --node value {text!r}: {error}.",
            advice="Use the line printed by `tallystick node keys`.",
        ) from error
