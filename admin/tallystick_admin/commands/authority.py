"""`tallystick authority`: renews TLS certificates and rotates their CA.

Rotating the CA takes three steps, which can be months apart: `add` makes nodes and clients trust a
second CA, `renew` reissues the nodes' certificates with it, and `end` removes the first CA. Each
step can be repeated for nodes that were unreachable.
"""

import math
import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated

import typer
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from tallystick.cli.support.options import Options, approval_message
from tallystick.cli.support.output import CommandFailed, Table
from tallystick.cli.support.session import Session
from tallystick.errors import ConfigurationError, RecordRefused
from tallystick.limits import MEMBERS_EVERY_S
from tallystick.profile import load_profile
from tallystick.texts.text_files import write_text
from tallystick_admin import pki
from tallystick_admin.certificates import Nodes, parse_ca_bundle
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.errors import ClusterError
from tallystick_admin.file_names import find_authority
from tallystick_ledger.codes import Code
from tallystick_ledger.governance.membership import Member
from tallystick_ledger.records import Authority, AuthorityOperation, decode
from tallystick_ledger.time_zones import SECOND_NS
from tallystick_node.peers.certificates import is_issued_by

app = typer.Typer(
    no_args_is_help=True,
    help="Renew the nodes' TLS certificates and rotate their certificate authority.",
)


@app.command()
def renew(
    options: Options,
    directory: Annotated[
        Path | None,
        typer.Argument(
            help="Directory of the certificate authority that signs. Default: `authority` next "
            "to the profile."
        ),
    ] = None,
) -> None:
    """Renew the TLS certificates of all nodes remotely, without restarting them."""
    with command_errors(), options.session() as opened:
        authority = pki.read_ca(directory or find_authority(opened.directory))
        nodes = _nodes(options, opened)
        _warn_if_recent(opened, parse_ca_bundle(authority.certificate_pem))
        # Send the CA to all nodes first: a node rejects certificates from an unknown CA.
        _require_all(
            _run_on_each_node(
                nodes, lambda member: nodes.offer(member, [authority.certificate_pem])
            )
        )

        def sign(member: Member) -> None:
            shown = nodes.fetch_certificate(member)
            now_ns = time.time_ns()
            signed = pki.replace_certificate(authority, shown, member.raft_id, now_ns=now_ns)
            nodes.offer(member, [signed])

        done = _run_on_each_node(nodes, sign)
    _report_results(options, done, "renewed", "The certificates are renewed")


@app.command()
def add(
    options: Options,
    directory: Annotated[
        Path,
        typer.Argument(
            help="Directory of the new certificate authority. If it is empty, a new CA is created."
        ),
    ],
) -> None:
    """Add a certificate authority for nodes and clients to trust.

    Requires the operators' approval and rules version 3. Run it again for nodes that were
    unreachable.
    """
    with command_errors(), options.session(sends=True) as opened:
        if not (directory / pki.CA_KEY_FILE).exists():
            pki.write_ca(directory, pki.make_ca(now_ns=time.time_ns()))
        path = _ca_file(options)
        (new,) = parse_ca_bundle(pki.read_ca(directory).certificate_pem)
        present = [each for each in parse_ca_bundle(path.read_bytes()) if each != new]
        missing = max(
            _propose_ca_change(opened, AuthorityOperation.ADD, each) for each in (*present, new)
        )
        if missing:
            options.report({"missing_signatures": missing}, approval_message(missing, ""))
            return
        _write(path, [*present, new])
        nodes = _nodes(options, opened)
        certificate = new.public_bytes(Encoding.PEM)
        done = _run_on_each_node(nodes, lambda member: nodes.offer(member, [certificate]))
    _report_results(options, done, "trusted", f"{directory} is trusted alongside the current CA")
    typer.echo(
        f"Wait at least {MEMBERS_EVERY_S / 60:.0f} minutes before `tallystick authority renew`, so "
        "that running clients learn of the new CA.",
        err=True,
    )


@app.command()
def end(
    options: Options,
    certificate: Annotated[
        Path, typer.Argument(help="Certificate of the CA to stop trusting, such as ca.pem.")
    ],
) -> None:
    """Stop trusting a certificate authority. Requires the operators' approval."""
    with command_errors(), options.session(sends=True) as opened:
        (ended,) = parse_ca_bundle(certificate.read_bytes())
        path = _ca_file(options)
        left = [each for each in parse_ca_bundle(path.read_bytes()) if each != ended]
        if not left:
            raise CommandFailed(
                "Cannot remove the profile's only certificate authority.",
                advice="Add another one first with `tallystick authority add`.",
            )
        nodes = _nodes(options, opened)

        def look(member: Member) -> None:
            (shown,) = parse_ca_bundle(nodes.fetch_certificate(member))
            if not any(is_issued_by(shown, each) for each in left):
                raise ClusterError(
                    f"node {member.raft_id} still has a certificate signed by the CA that you want"
                    " to remove"
                )

        _require_all(_run_on_each_node(nodes, look))
        _warn_if_recent(opened, left)
        missing = _propose_ca_change(opened, AuthorityOperation.END, ended)
        if not missing:
            _write(path, left)
    options.report(
        {"missing_signatures": missing},
        approval_message(missing, "The old CA is no longer trusted."),
    )


def _warn_if_recent(opened: Session, authorities: list[x509.Certificate]) -> None:
    """Warns if all of these CAs were added too recently for running clients to know them."""
    steps = opened.client.proofs.members().steps
    # The first step only names the original CA, which clients have from the start.
    changes = [step for step in steps if isinstance(decode(step.record), Authority)][1:]
    added_ns = {decode(step.record): step.timestamp_ns for step in changes}
    records = (
        Authority(AuthorityOperation.ADD, each.fingerprint(SHA256())) for each in authorities
    )
    age_s = (time.time_ns() - min(added_ns.get(each, 0) for each in records)) / SECOND_NS
    if age_s < MEMBERS_EVERY_S:
        typer.echo(
            "Warning: The new CA was added so recently that running clients may need another "
            f"{math.ceil((MEMBERS_EVERY_S - age_s) / 60)} min to learn of it. Those that miss it "
            "need the new ca.pem if they use SDK 0.3 or older, an HTTP proxy, or no genesis file.",
            err=True,
        )


def _propose_ca_change(
    opened: Session, operation: AuthorityOperation, about: x509.Certificate
) -> int:
    """Proposes adding or removing a CA and returns the number of missing signatures.

    Returns 0 if the change is already in effect.
    """
    try:
        receipt = opened.client.send(Authority(operation, about.fingerprint(SHA256())))
    except RecordRefused as error:
        if error.refusal is not Code.AUTHORITY_STATE:
            raise
        return 0
    return receipt.missing_signatures


def _run_on_each_node(nodes: Nodes, work: Callable[[Member], None]) -> dict[int, str]:
    """Runs `work` on each node, and returns the error messages by Raft ID, with "" for success."""
    done = {}
    for member in nodes.members:
        try:
            work(member)
            done[member.raft_id] = ""
        except (ClusterError, ValueError) as error:
            done[member.raft_id] = str(error)
    return done


def _require_all(done: dict[int, str]) -> None:
    if failed := [why for why in done.values() if why]:
        raise CommandFailed(f"{'; '.join(failed)}.", advice="This step must succeed on all nodes.")


def _report_results(options: Options, done: dict[int, str], word: str, summary: str) -> None:
    failed = [each for each, why in done.items() if why]
    rest = f"; {len(failed)} failed. Run this again later." if failed else "."
    rows = [(str(raft_id), why or word) for raft_id, why in done.items()]
    options.report(
        {"nodes": [{"raft_id": each, "error": why or None} for each, why in done.items()]},
        f"{summary} on {len(done) - len(failed)} of {len(done)} nodes{rest}",
        table=Table(("node>", "certificate"), rows),
    )


def _nodes(options: Options, opened: Session) -> Nodes:
    client, ca_pem = opened.client, _ca_file(options).read_bytes()
    if client.genesis is None:
        raise ConfigurationError(
            "The profile has no genesis file.", advice="Add a `genesis` setting to the profile."
        )
    return Nodes.find(client.genesis, ca_pem, client.endpoints)


def _ca_file(options: Options) -> Path:
    path = load_profile(options.profile).ca
    if path is None:
        raise ConfigurationError(
            "The profile has no TLS certificate authority.",
            advice="Add a `ca` setting to the profile.",
        )
    return path


def _write(path: Path, authorities: list[x509.Certificate]) -> None:
    write_text(path, "".join(each.public_bytes(Encoding.PEM).decode() for each in authorities))
