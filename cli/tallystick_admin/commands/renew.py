"""`tallystick node renew`: renews the TLS certificate files of nodes and key backups."""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Annotated

import typer

from tallystick.errors import ConfigurationError, ConnectionFailed, InvalidArgument
from tallystick.profile import find_profile, load_profile
from tallystick.texts.text_files import write_text
from tallystick_admin import pki
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.locations import open_storage
from tallystick_admin.backup.saved_keys import LedgerKeys
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.join_steps import load_ledger_info
from tallystick_admin.errors import ClusterError
from tallystick_admin.file_names import find_authority
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed
from tallystick_node.admin.key_backup import key_backup_path, try_back_up_keys
from tallystick_node.peers.certificates import is_valid_certificate
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    CERTIFICATE_FILE,
    IDENTITY_DIRECTORY,
    INCARNATION_FILE,
)


def renew(
    options: Options,
    nodes: Annotated[
        list[Path],
        typer.Argument(help="Node directories, key backups, or their identity/node.pem files."),
    ],
    authority: Annotated[
        Path | None,
        typer.Option(
            help="Directory of the cluster's certificate authority. Default: `authority` next to "
            "the profile."
        ),
    ] = None,
    host: Annotated[
        list[str] | None,
        typer.Option(
            help="Host name or IP address to include in the certificate. Repeatable. Default: "
            "the current ones."
        ),
    ] = None,
    backup: Annotated[
        str | None,
        typer.Option(
            help="Ledger backup in which to look up a key that an earlier CA has certified. "
            "Default: ask the running ledger."
        ),
    ] = None,
) -> None:
    """Renew the TLS certificate files of nodes, keeping their keys.

    A running node reloads the new file automatically. A certificate from an earlier CA is renewed
    only if the ledger lists its key for a node that has not left. An expired CA is extended first.
    """
    if host and len(nodes) > 1:
        raise InvalidArgument(
            "--host cannot be used with multiple nodes.", advice="Renew each node separately."
        )
    names = [*pki.DEFAULT_NAMES, *host] if host else None
    ledger_keys, renewed = cache(partial(_ledger_keys, options, backup)), {}
    for node in nodes:
        path = node / IDENTITY_DIRECTORY / CERTIFICATE_FILE if node.is_dir() else node
        with command_errors():
            try:
                ca = _read_ca(authority or _default_authority(options))
                certificate = _renew(ca, path, names, ledger_keys)
                _spread_extension(ca, path, options)
            except ValueError as error:
                raise CommandFailed(f"Failed to renew {path}: {error}.") from error
            # A key backup needs no key backup of its own.
            if node.is_dir() and (
                (node / INCARNATION_FILE).exists() or key_backup_path(node).exists()
            ):
                kept, advice = try_back_up_keys(node)
                if kept is None:
                    typer.echo(advice, err=True)
        renewed[str(path)] = pki.expires_on(certificate).isoformat()
    options.report(
        {"certificates": [{"file": path, "expires": day} for path, day in renewed.items()]},
        f"Renewed: {len(renewed)}. Running nodes use the new files by themselves.",
        [(path, f"valid until {day}") for path, day in renewed.items()],
    )


def _default_authority(options: Options) -> Path:
    profile = find_profile(options.profile)
    directory = find_authority(profile.parent if profile else Path())
    if not directory.is_dir():
        raise InvalidArgument(
            f"No certificate authority found in {directory}.",
            advice="Pass --authority. In a shop, bring back the offline folder, keys/.",
        )
    return directory


def _read_ca(directory: Path) -> pki.CertificateAuthority:
    """Reads a CA, and extends it if it has expired: replacing it would need a running ledger."""
    old = pki.read_ca(directory)
    ca = pki.extend_if_expired(old, now_ns=time.time_ns())
    if ca.certificate_pem != old.certificate_pem:
        write_text(path := directory / CA_CERTIFICATE_FILE, ca.certificate_pem.decode(), mode=0o600)
        typer.echo(
            f"The CA had expired, and now lasts until {pki.expires_on(ca.certificate_pem)}. "
            f"Clients on other machines, and your copies of the CA, need the new {path}.",
            err=True,
        )
    return ca


def _spread_extension(ca: pki.CertificateAuthority, certificate: Path, options: Options) -> None:
    """Puts an extended CA into the `ca.pem` of a node and of the profile."""
    bundles: list[Path | None] = [certificate.with_name(CA_CERTIFICATE_FILE)]
    with suppress(ConfigurationError):
        bundles.append(load_profile(options.profile).ca)
    for path in bundles:
        if path and path.exists() and (new := pki.with_extension(path.read_bytes(), ca)):
            write_text(path, new.decode())


def _renew(
    ca: pki.CertificateAuthority,
    path: Path,
    names: Sequence[str] | None,
    ledger_keys: Callable[[], LedgerKeys],
) -> bytes:
    """Replaces a certificate file, and after a CA rotation also the `ca.pem` next to it."""
    old = path.read_bytes()
    if is_valid_certificate(old, pki.transport_identity(old), ca.certificate_pem):
        certificate = pki.renew_node_certificate(ca, old, now_ns=time.time_ns(), names=names)
    else:
        certificate = ledger_keys().certify(ca, old, names)
        bundle = path.with_name(CA_CERTIFICATE_FILE)
        before = bundle.read_bytes() if bundle.exists() else b""
        write_text(bundle, ledger_keys().trusted_cas(before + ca.certificate_pem).decode())
    write_text(path, certificate.decode())
    return certificate


def _ledger_keys(options: Options, backup: str | None) -> LedgerKeys:
    if backup is not None:
        return LedgerKeys.from_backup(Backup(open_storage(backup)))
    try:
        with options.session() as opened:
            _, _, membership = load_ledger_info(opened)
            file = opened.client.proofs.members()
            return LedgerKeys(file, opened.client.node_history, membership)
    except (ClusterError, ConfigurationError, ConnectionFailed) as error:
        why = f"{error}." if isinstance(error, ClusterError) else error.details
        raise CommandFailed(
            "The certificate was signed by a different certificate authority, so the ledger "
            f"must confirm its key: {why}",
            advice="Pass the ledger's profile with --profile, or a ledger backup with --backup.",
        ) from error
