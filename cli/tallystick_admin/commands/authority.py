"""`tallystick authority`: renews TLS certificates and rotates their CA.

Rotating the CA takes three steps, which can be months apart: `add` makes nodes and clients trust a
second CA, `renew` reissues the nodes' certificates with it, and `end` removes the first CA. Each
step can be repeated for nodes that were unreachable.
"""

import math
import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Final

import typer
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from tallystick.errors import ConfigurationError, InvalidArgument, RecordRefused
from tallystick.limits import MEMBERS_EVERY_S
from tallystick.profile import load_profile
from tallystick.texts.escaping import for_terminal
from tallystick.texts.text_files import read_bytes, write_text
from tallystick_admin import pki
from tallystick_admin.certificates import Nodes, authorities_in, parse_ca_bundle
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.errors import ClusterError
from tallystick_admin.file_names import find_authority
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.operators.proposals import propose
from tallystick_cli.support.operators.providers import Providers, is_provider_name
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed, Table
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session
from tallystick_ledger.codes import Code
from tallystick_ledger.governance.membership import Member
from tallystick_ledger.ids import NS_PER_S
from tallystick_ledger.records import Authority, AuthorityOperation, NodeRole, decode
from tallystick_node.admin.join import FEWEST_DIGITS, matches_fingerprint
from tallystick_node.peers.certificates import is_issued_by

_NO_CA: Final = "The profile has no TLS certificate authority."
_NEWEST_CA_WINS: Final = (
    "If a CA that was added later has certified it, add a new CA with `tallystick authority add`, "
    "and renew with that one"
)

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
        nodes = _nodes(opened, _trusted(opened))
        _warn_if_recent(opened, parse_ca_bundle(authority.certificate_pem))
        # Send the CA to all nodes first: a node rejects certificates from an unknown CA. No payment
        # depends on a learner, so the results only report its failure.
        sent = _run_on_each_node(nodes, lambda x: nodes.offer(x, [authority.certificate_pem]))
        voters = (each.raft_id for each in nodes.members if each.role is NodeRole.VOTER)
        _require_all({each: sent[each] for each in voters}, "This step must succeed on all voters.")

        def sign(member: Member) -> None:
            if sent[member.raft_id]:
                raise ClusterError(sent[member.raft_id])
            shown = nodes.fetch_certificate(member)
            now_ns = time.time_ns()
            signed = pki.replace_certificate(authority, shown, member.raft_id, now_ns=now_ns)
            try:
                nodes.offer(member, [signed])
            except ClusterError as error:
                if is_issued_by(
                    *parse_ca_bundle(shown), *parse_ca_bundle(authority.certificate_pem)
                ):
                    raise
                raise ClusterError(f"{error}. {_NEWEST_CA_WINS}") from error

        done = _run_on_each_node(nodes, sign)
    _report_results(options, done, "renewed", "The certificates are renewed")


@app.command()
def add(
    options: Options,
    directory: Annotated[
        Path,
        typer.Argument(
            help="Directory of the new certificate authority. If it is empty, a new CA is created. "
            "To approve another provider's CA, pass its certificate file instead."
        ),
    ],
    fingerprint: Annotated[
        str,
        typer.Argument(
            help="Fingerprint of another provider's CA, obtained separately from its holder. At "
            f"least {FEWEST_DIGITS} digits."
        ),
    ] = "",
) -> None:
    """Add a certificate authority for nodes and clients to trust.

    Requires the operators' approval. Run it again for nodes that were
    unreachable.
    """
    with command_errors(), options.session(sends=True) as opened:
        new, trusted = _new_authority(opened, directory, fingerprint), _trusted(opened)
        in_use = _issuers(_nodes(opened, [*trusted, new]), trusted)
        # A profile may have further CAs, which the ledger must not come to list unnoticed.
        present = [x for x in trusted if x != new and (x in in_use or _was_named(opened, x))]
        _describe("keep trusting", [each for each in present if not _was_named(opened, each)])
        _describe("trust", [new])
        _warn_of_other_holder(opened, new)
        missing = max(
            _propose_ca_change(opened, AuthorityOperation.ADD, each) for each in (*present, new)
        )
        if missing:
            options.report(
                {"missing_signatures": missing},
                f"Not in force yet: {counted(missing, 'more operator')} must run `tallystick "
                "authority add FILE FINGERPRINT`. Send them the CA's certificate, "
                f"{pki.CA_CERTIFICATE_FILE}, and share the fingerprint over a separate channel.",
                [("fingerprint", new.fingerprint(SHA256()).hex())],
            )
            return
        _write(_ca_file(options), [*present, new])
        nodes = _nodes(opened, [*present, new])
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
        Path,
        typer.Argument(
            help="CA to stop trusting: its certificate file, or its holder or fingerprint from "
            "`tallystick provider list`."
        ),
    ],
) -> None:
    """Stop trusting a certificate authority. Each operator of a quorum runs the same command."""
    with command_errors(), options.session(sends=True) as opened:
        trusted = _trusted(opened)
        ended = _read_one(certificate) if certificate.exists() else _find(str(certificate), trusted)
        left = [each for each in trusted if each != ended]
        if not left:
            raise CommandFailed(
                "Cannot remove the ledger's only certificate authority.",
                advice="Add another one with `tallystick authority add`. Its holder then runs "
                "`tallystick authority renew`.",
            )
        nodes = _nodes(opened, trusted)

        def look(member: Member) -> None:
            (shown,) = parse_ca_bundle(nodes.fetch_certificate(member))
            if not any(is_issued_by(shown, each) for each in left):
                raise ClusterError(
                    f"node {member.raft_id} still has a certificate signed by the CA that you want"
                    " to remove"
                )

        _require_all(
            _run_on_each_node(nodes, look),
            "All nodes must be running, and the holder of another CA must first run "
            "`tallystick authority renew`.",
        )
        _warn_if_recent(opened, left)
        if not _was_named(opened, ended):
            raise CommandFailed(
                "The ledger does not list this certificate authority, so it cannot be removed.",
                advice="If anybody trusts it, first list it with `tallystick authority add`.",
            )
        _describe("stop trusting", [ended])
        missing = _propose_ca_change(opened, AuthorityOperation.END, ended)
        if not missing:
            _write(_ca_file(options), left)
    summary = f"Not in force yet: {counted(missing, 'more operator')} must run this command."
    options.report(
        {"missing_signatures": missing}, summary if missing else "The old CA is no longer trusted."
    )


def _new_authority(opened: Session, path: Path, typed: str) -> x509.Certificate:
    """Returns the certificate to add: of an own CA, created if missing, or a confirmed one."""
    is_file = not path.is_dir() and (path.is_file() or bool(typed) or path.suffix == ".pem")
    file = path if is_file else path / pki.CA_CERTIFICATE_FILE
    if not is_file and not file.exists():
        holder = Providers.read(opened).name(opened.client.principal)
        named = {"cluster_name": holder} if is_provider_name(holder) else {}
        pki.write_ca(path, pki.make_ca(now_ns=time.time_ns(), **named))
    found, is_own = _read_one(file), not is_file and (path / pki.CA_KEY_FILE).exists()
    if (typed or not is_own) and not matches_fingerprint(typed, found.fingerprint(SHA256()).hex()):
        raise InvalidArgument(
            "The CA's fingerprint was not confirmed, so nothing was signed.",
            advice=f"Get at least {FEWEST_DIGITS} digits from its holder, over a separate channel, "
            "and pass them after the file. If they do not match, the file was altered in transit.",
        )
    return found


def _issuers(nodes: Nodes, authorities: list[x509.Certificate]) -> list[x509.Certificate]:
    """Returns the CAs that have certified a reachable node, or all if no node is reachable."""
    shown: list[x509.Certificate] = []
    _run_on_each_node(nodes, lambda x: shown.extend(parse_ca_bundle(nodes.fetch_certificate(x))))
    return [x for x in authorities if not shown or any(is_issued_by(each, x) for each in shown)]


def _trusted(opened: Session) -> list[x509.Certificate]:
    authorities = opened.client.proofs.authorities()
    if authorities is None:
        raise ConfigurationError(_NO_CA, advice="Add a `ca` setting to the profile.")
    return parse_ca_bundle(authorities)


def _was_named(opened: Session, authority: x509.Certificate) -> bool:
    """Returns whether the ledger lists a CA, or has listed it."""
    history = opened.client.node_history
    return authority.fingerprint(SHA256()) in history.ended | (history.authorities or set())


def _read_one(path: Path) -> x509.Certificate:
    found = parse_ca_bundle(read_bytes(path))
    if len(found) > 1:
        raise InvalidArgument(
            f"{path} has {len(found)} certificates.", advice="Pass a file with only one of them."
        )
    return found[0]


def _find(text: str, trusted: list[x509.Certificate]) -> x509.Certificate:
    """Returns the only trusted CA that has this holder, or a fingerprint that starts like this."""
    found = [
        each.certificate
        for each in authorities_in(_pem(trusted))
        if each.holder == text or matches_fingerprint(text, each.fingerprint.hex())
    ]
    if len(found) != 1:
        raise InvalidArgument(
            f"{text} is not a file, and matches {len(found)} of the ledger's CAs.",
            advice="Pass the fingerprint that `tallystick provider list` shows.",
        )
    return found[0]


def _describe(verb: str, authorities: list[x509.Certificate]) -> None:
    for each in authorities_in(_pem(authorities)) if authorities else ():
        holder = f", which names {each.holder} as its holder" if each.holder else ""
        what = f"{verb} the certificate authority {each.fingerprint.hex()}{holder}"
        typer.echo(f"To sign: {what}.", err=True)


def _warn_of_other_holder(opened: Session, new: x509.Certificate) -> None:
    """Warns if a CA names another holder than the operator who has proposed it."""
    (listed,) = authorities_in(_pem([new]))
    record = Authority(AuthorityOperation.ADD, listed.fingerprint)
    for order in try_read(opened.client.orders, []):
        if listed.holder and order.record == record and order.signers:
            proposer = Providers.read(opened).name(order.signers[0])
            if proposer != listed.holder:
                warning = (
                    f"This CA names {listed.holder} as its holder, but {proposer} proposed it."
                )
                typer.echo(for_terminal(f"Warning: {warning}"), err=True)


def _warn_if_recent(opened: Session, authorities: list[x509.Certificate]) -> None:
    """Warns if all of these CAs were added too recently for running clients to know them."""
    steps = opened.client.proofs.members().steps
    # The first step only names the original CA, which clients have from the start.
    changes = [step for step in steps if isinstance(decode(step.record), Authority)][1:]
    added_ns = {decode(step.record): step.timestamp_ns for step in changes}
    records = (
        Authority(AuthorityOperation.ADD, each.fingerprint(SHA256())) for each in authorities
    )
    age_s = (time.time_ns() - min(added_ns.get(each, 0) for each in records)) / NS_PER_S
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
        receipt = propose(opened, [Authority(operation, about.fingerprint(SHA256()))]).receipt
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


def _require_all(done: dict[int, str], advice: str) -> None:
    if failed := {raft_id: why for raft_id, why in done.items() if why}:
        raise CommandFailed(
            f"{'; '.join(failed.values())}.",
            advice=f"{advice} If node {min(failed)} is lost or was never installed, recover it, or "
            f"remove it with `tallystick node remove {min(failed)}`.",
        )


def _report_results(options: Options, done: dict[int, str], word: str, summary: str) -> None:
    failed = [each for each, why in done.items() if why]
    rest = f"; {len(failed)} failed. Run this again later." if failed else "."
    rows = [(str(raft_id), why or word) for raft_id, why in done.items()]
    options.report(
        {"nodes": [{"raft_id": each, "error": why or None} for each, why in done.items()]},
        f"{summary} on {len(done) - len(failed)} of {len(done)} nodes{rest}",
        table=Table(("node>", "certificate"), rows),
    )


def _nodes(opened: Session, authorities: list[x509.Certificate]) -> Nodes:
    client, ca_pem = opened.client, _pem(authorities)
    if client.genesis is None:
        raise ConfigurationError(
            "The profile has no genesis file.", advice="Add a `genesis` setting to the profile."
        )
    return Nodes.find(client.genesis, ca_pem, client.endpoints)


def _ca_file(options: Options) -> Path:
    path = load_profile(options.profile).ca
    if path is None:
        raise ConfigurationError(_NO_CA, advice="Add a `ca` setting to the profile.")
    return path


def _write(path: Path, authorities: list[x509.Certificate]) -> None:
    write_text(path, _pem(authorities).decode())


def _pem(authorities: list[x509.Certificate]) -> bytes:
    return b"".join(each.public_bytes(Encoding.PEM) for each in authorities)
