"""`tallystick prepare`: creates everything that a new ledger needs to run on several hosts.

    DIR/tallystick.toml     the operator's profile, with ca.pem, genesis.bin and keys/operator.key
    DIR/authority/          the certificate authority
    DIR/node-N.zip          one bundle per host, for `node install` (bundles.py)
    DIR/keep/node-N/        the key backup of each node whose keys were generated here
    DIR/client/             a profile without secrets, for other clients
    DIR/ports.txt           the ports to open in firewalls

The files are built in a temporary folder and moved into place at the end, so a failed run leaves
nothing behind.
"""

import re
import tempfile
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.errors import InvalidArgument
from tallystick.profile import CLIENT_DIRECTORY, FILE_NAME, write_profile
from tallystick.texts.text_files import write_text
from tallystick_admin import pki
from tallystick_admin.addresses import (
    CLIENT_PORT,
    METRICS_HOST,
    NodeAddresses,
    node_ports,
    parse_host,
    parse_port,
    read_place,
)
from tallystick_admin.bundles import Bundle, KeyRequest
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.genesis import ORIGIN, operator_data, operator_facts, operator_key
from tallystick_admin.commands.options import HoldRetentionOption, ReferenceDaysOption
from tallystick_admin.genesis_parameters import (
    DEFAULT_HOLD_RETENTION_S,
    DEFAULT_REFERENCE_DAYS,
    GenesisParameters,
)
from tallystick_admin.new_ledger import LedgerPlan, create_ledger
from tallystick_cli.support.options import JsonOption
from tallystick_cli.support.output import Report, Table
from tallystick_ledger.errors import LedgerError
from tallystick_node.admin.key_backup import WHAT_TO_SAVE
from tallystick_node.directory_sync import is_unused, replace_file
from tallystick_node.peers.identity import GENESIS_FILE
from tallystick_proto.durable_files import sync_directory

app = typer.Typer()

_PORTS_FILE: Final = "ports.txt"
_WITH_PORT: Final = re.compile(r"(?P<host>.+):(?P<port>[0-9]+)")
_OPEN_TO: Final = {
    "client": "clients",
    "direct": "clients (optional; map it to the same port)",
    "peer": "the other nodes",
    "metrics": "Prometheus",
}

_Hosts = Annotated[
    list[str],
    typer.Option(
        "--host",
        help="Address at which the other nodes reach a node, as node1.example.org or "
        "HOST:CLIENT_PORT:PEER_PORT. Repeat it for each node; the first is node 1.",
    ),
]
_Public = Annotated[
    list[str] | None,
    typer.Option(
        "--public",
        help="Address that clients use instead, as HOST or HOST:PORT. Give one for each node "
        "behind NAT, or a single one for a load balancer.",
    ),
]
_Requests = Annotated[
    list[Path] | None,
    typer.Option(
        "--request",
        help="File from `tallystick node request`, for a node that has its own keys. An "
        "operator key in it becomes an operator of the ledger. Repeatable.",
    ),
]
_Quorum = Annotated[
    int | None,
    typer.Option(
        help="Number of operators that must sign ledger-wide changes. Default: 1. Required with "
        "--operator, or if a request names an operator key."
    ),
]
_Operators = Annotated[
    list[str] | None,
    typer.Option(
        "--operator", help="Key file or hex public key of an additional operator. Repeatable."
    ),
]


@app.command()
def prepare(
    directory: Annotated[
        Path, typer.Argument(help="Directory to write. It must be empty or missing.")
    ],
    hosts: _Hosts,
    public: _Public = None,
    requests: _Requests = None,
    operators: _Operators = None,
    quorum: _Quorum = None,
    origin: Annotated[
        str, typer.Option(help="Public name of the ledger, using the characters a-z 0-9 . - /")
    ] = ORIGIN,
    metrics_host: Annotated[
        str, typer.Option(help="Address on which nodes serve metrics. 0.0.0.0 is all interfaces.")
    ] = METRICS_HOST,
    reference_days: ReferenceDaysOption = None,
    hold_retention_s: HoldRetentionOption = None,
    as_json: JsonOption = False,
) -> None:
    """Prepare a new ledger for several hosts.

    Writes a bundle for each host, the operator's key and profile, a certificate authority, a client
    profile and the list of ports.
    """
    places = {number: _parse_node_address("--host", each) for number, each in enumerate(hosts, 1)}
    terms = GenesisParameters(
        origin=origin,
        operators=tuple(map(operator_key, operators or ())),
        operator_quorum=1 if quorum is None else quorum,
        reference_days=reference_days or DEFAULT_REFERENCE_DAYS,
        hold_retention_s=hold_retention_s or DEFAULT_HOLD_RETENTION_S,
    )
    plan = LedgerPlan(
        places,
        _public_addresses(public or (), places),
        _read_requests(requests or (), len(places)),
        terms,
        _parse_node_address(
            "--metrics-host", metrics_host, f"{metrics_host}:1:1"
        ).client.rpartition(":")[0],
    )
    _check_addresses(plan)
    if quorum is None and operators:
        raise InvalidArgument(
            "Without --quorum, each --operator could control the ledger alone.",
            advice="Pass --quorum with the number of operators that must agree.",
        )
    if quorum is None and plan.requested_operators:
        raise InvalidArgument(
            f"The request of node {min(plan.requested_operators.values())} names an operator key, "
            "which could control the ledger alone.",
            advice="To accept it, pass --quorum with the number of operators that must agree.",
        )
    with command_errors(directory):
        if not is_unused(directory):
            raise InvalidArgument(
                f"{directory} is not empty.", advice="Choose a new directory for each ledger."
            )
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=directory) as unfinished:
            try:
                bundles = _write(Path(unfinished), plan)
            except LedgerError as error:
                raise InvalidArgument(f"Invalid genesis: {error}.") from error
            for each in list(Path(unfinished).iterdir()):
                each.rename(directory / each.name)
        sync_directory(directory)
    _build_report(directory, plan, bundles).print(as_json=as_json)


def _parse_node_address(option: str, text: str, full_form: str = "") -> NodeAddresses:
    """Parses an option's value, or its `full_form` as HOST:CLIENT_PORT:PEER_PORT."""
    place = read_place(full_form or text)
    if place is None:
        raise InvalidArgument(
            f"Invalid {option} value: {text!r}.",
            advice="Expected a host name, an IPv4 address or an IPv6 address in brackets, and "
            "ports from 1 to 65535 in the form that --help shows.",
        )
    return place


def _public_addresses(texts: Sequence[str], places: Mapping[int, NodeAddresses]) -> dict[int, str]:
    if not texts:
        return {raft_id: place.client for raft_id, place in places.items()}
    addresses = []
    for text in texts:
        found = _WITH_PORT.fullmatch(text)
        host, port = found.groups() if found else (text, CLIENT_PORT)
        addresses.append(_parse_node_address("--public", text, f"{host}:{port}:{port}").client)
    if len(addresses) == 1:
        return dict.fromkeys(places, addresses[0])
    if len(addresses) != len(places) or len({*map(_normalize_address, addresses)}) != len(places):
        raise InvalidArgument(
            f"Invalid --public values for {len(places)} nodes: {', '.join(addresses)}.",
            advice="Give a different address for each node, or a single one for a load balancer.",
        )
    return dict(zip(places, addresses, strict=True))


def _read_requests(paths: Sequence[Path], node_count: int) -> dict[int, KeyRequest]:
    requests: dict[int, KeyRequest] = {}
    for path in paths:
        request = KeyRequest.read(path)
        if request.raft_id in requests or not 1 <= request.raft_id <= node_count:
            why = "has another request" if request.raft_id in requests else "has no --host"
            raise InvalidArgument(
                f"{path} is for node {request.raft_id}, which {why}.",
                advice="A node's --raft-id is its position among the --host options.",
            )
        for other in requests.values():
            if request.keys & other.keys:
                raise InvalidArgument(
                    f"{path} contains a key that node {other.raft_id} also uses.",
                    advice="Each founder must run `tallystick node request` on their own host.",
                )
        requests[request.raft_id] = request
    return requests


def _normalize_address(address: str) -> tuple[str, int]:
    return parse_host(address), parse_port(address)


def _check_addresses(plan: LedgerPlan) -> None:
    """Rejects an address that is used twice, and a name that would identify another node."""
    used = Counter(
        _normalize_address(each)
        for place in plan.places.values()
        for each in (place.client, place.peer)
    )
    (host, port), count = used.most_common(1)[0]
    if count > 1:
        raise InvalidArgument(
            f"Port {port} of {host} is used more than once.",
            advice="Give nodes that share a host different ports: HOST:CLIENT_PORT:PEER_PORT.",
        )
    for raft_id in plan.places:
        for name in plan.certificate_names(raft_id):
            if pki.names_other_node(name, raft_id):
                raise InvalidArgument(
                    f"Node {raft_id} cannot have the host name {name}, which identifies another "
                    "node in certificates.",
                    advice="Reorder the --host options, or use a fully qualified name.",
                )


def _write(directory: Path, plan: LedgerPlan) -> dict[int, Bundle]:
    """Writes all files and returns the bundles. Raises `LedgerError` for an invalid genesis."""
    bundles = create_ledger(directory, plan, time.time_ns())
    for raft_id, bundle in bundles.items():
        replace_file(_bundle_path(directory, raft_id), bundle.encode(), is_private=True)
    client = directory / CLIENT_DIRECTORY
    client.mkdir()
    for name in (GENESIS_FILE, pki.CA_CERTIFICATE_FILE):
        replace_file(client / name, (directory / name).read_bytes())
    write_profile(client / FILE_NAME, endpoints=tuple(dict.fromkeys(plan.public.values())))
    write_text(directory / _PORTS_FILE, _port_list(plan))
    return bundles


def _bundle_path(directory: Path, raft_id: int) -> Path:
    return directory / f"{pki.node_name(raft_id)}.zip"


def _port_list(plan: LedgerPlan) -> str:
    """Returns a tab-separated table of all TCP ports and who needs to reach them."""
    lines = ["node\thost\tTCP port\tpurpose\topen it to"]
    for raft_id, ports in node_ports(plan.places).items():
        address, public = plan.places[raft_id].client, plan.public[raft_id]
        for purpose, port in asdict(ports).items():
            who = _OPEN_TO[purpose]
            if purpose == "client" and public != address:
                who += f", forwarded from {public}"
            if purpose == "metrics":
                who += f" (listens on {plan.metrics_host})"
            lines.append(f"{raft_id}\t{parse_host(address)}\t{port}\t{purpose}\t{who}")
    return "\n".join(lines) + "\n"


def _build_report(directory: Path, plan: LedgerPlan, bundles: Mapping[int, Bundle]) -> Report:
    genesis = bundles[1].genesis
    ports, ledger_id = node_ports(plan.places), genesis.ledger_id.hex()
    notes = {key: f"request of node {each}" for key, each in plan.requested_operators.items()}
    given = {*plan.terms.operators, *plan.requested_operators}
    notes |= {key: "yours" for key in genesis.operators if key not in given}
    nodes = [
        {
            "raft_id": raft_id,
            "host": parse_host(plan.places[raft_id].client),
            "bundle": str(_bundle_path(directory, raft_id)),
            "has_keys": bundle.has_keys,
            "fingerprint": bundle.fingerprint,
            "ports": asdict(ports[raft_id]),
        }
        for raft_id, bundle in bundles.items()
    ]
    rows = [
        [str(node[key]) for key in ("raft_id", "host", "bundle", "fingerprint")] for node in nodes
    ]
    return Report(
        {"directory": str(directory), "ledger_id": ledger_id, "nodes": nodes}
        | operator_data(genesis),
        f"Open the ports in {directory / _PORTS_FILE}. Move each bundle to its host over a secure "
        "channel, and run `tallystick node install BUNDLE DIRECTORY` there. Keep everything in "
        f"{directory} secret except {CLIENT_DIRECTORY}/, which is the profile for clients. "
        f"{WHAT_TO_SAVE} Your profile's folder is {directory}.",
        [("ledger", ledger_id), *operator_facts(genesis, notes)],
        table=Table(("node", "host", "bundle", "fingerprint"), rows),
    )
