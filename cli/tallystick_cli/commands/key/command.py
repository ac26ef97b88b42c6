"""`tallystick key`: commands that manage signing keys."""

import os
import time
from dataclasses import replace
from enum import StrEnum
from functools import cache, partial
from pathlib import Path
from typing import Annotated

import typer

from tallystick.errors import AccessDenied, InvalidArgument
from tallystick.keys.keyfile import (
    KeyFile,
    existing_or_new,
    read_key_file,
    write_key_file,
)
from tallystick.keys.protected import AgentKey, EncryptedKey, new_passphrase
from tallystick.keys.ssh_agent import parse_public_key
from tallystick.profile import KEYS_DIRECTORY, find_key
from tallystick.texts.text_files import read_text
from tallystick_cli.commands.key import rotation
from tallystick_cli.support import keyring
from tallystick_cli.support.address_book import require_name
from tallystick_cli.support.formatting import counted, moment
from tallystick_cli.support.operators.consequences import warn
from tallystick_cli.support.operators.proposals import key_proposal
from tallystick_cli.support.operators.providers import Providers, is_provider_name
from tallystick_cli.support.options import (
    MAX_DAYS,
    JsonOption,
    Options,
    ProfileOption,
    session,
)
from tallystick_cli.support.output import Report, Table, json_fields
from tallystick_cli.support.session import Owns, Session, key_quota_warning
from tallystick_ledger.ids import NS_PER_S, TimestampNs
from tallystick_ledger.limits import MIN_RECOVERY_NS, SEED_BYTES
from tallystick_ledger.records import Key, KeyOperation, Scope
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import KeyRow, KeyStatus

app = typer.Typer(
    no_args_is_help=True, help="Create, add, extend, rotate, revoke and recover signing keys."
)

_IN_AGENT = "signs through ssh-agent"
_NS_PER_DAY = 24 * 60 * 60 * NS_PER_S

_KeyFile = Annotated[
    Path | None,
    typer.Option(
        help="Key file to use, created if missing. Default: keys/NAME.key next to the profile."
    ),
]
_Key = Annotated[
    str, typer.Argument(help="SPEND key, by name or as a public key of 64 hex digits.")
]
_Days = Annotated[
    float | None,
    typer.Option(
        min=0, max=MAX_DAYS, help="Number of days the key is valid. Default: until revoked."
    ),
]


class KeyScope(StrEnum):
    """The key scopes accepted by `--scope`."""

    OWNER = "owner"
    SPEND = "spend"
    METER = "meter"
    PRICE = "price"
    READ = "read"
    AUDIT = "audit"
    RECOVERY = "recovery"
    REGISTER = "register"
    OPERATE = "operate"


@app.command()
def new(
    path: Annotated[Path, typer.Argument(help="Key file to create, such as alice.key.")],
    name: Annotated[
        str, typer.Option(help="Display name for the key. Default: the file name.")
    ] = "",
    as_json: JsonOption = False,
    passphrase: Annotated[
        bool, typer.Option("--passphrase", help="Encrypt the key with a passphrase.")
    ] = False,
    ssh_agent: Annotated[
        Path | None,
        typer.Option(help="The .pub file of an Ed25519 key in ssh-agent, to sign with that key."),
    ] = None,
) -> None:
    """Generate a key pair and save it to a file that only you can read."""
    if ssh_agent and passphrase:
        raise InvalidArgument("Pass either --passphrase or --ssh-agent.")
    key, state = SigningKey(os.urandom(SEED_BYTES)), "is new; keep it secret and keep a copy"
    if ssh_agent:
        key, state = AgentKey(parse_public_key(read_text(ssh_agent), str(ssh_agent))), _IN_AGENT
    elif passphrase:
        key = EncryptedKey.of(key, new_passphrase())
    key_file = KeyFile(key, name=name or path.stem)
    write_key_file(path, key_file)
    _build_report(path, key_file, state).print(as_json=as_json)


@app.command(name="passphrase")
def set_passphrase(
    path: Annotated[Path, typer.Argument(help="Path of a key file, or NAME for keys/NAME.key.")],
    remove: Annotated[
        bool, typer.Option("--remove", help="Store the key without a passphrase.")
    ] = False,
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Add, change or remove a key file's passphrase.

    Without a terminal, set TALLYSTICK_KEY_PASSPHRASE to the current one, and
    TALLYSTICK_NEW_KEY_PASSPHRASE to the new one.
    """
    held = read_key_file(found := find_key(path, profile))
    key = SigningKey(held.key.seed)
    held = replace(held, key=key if remove else EncryptedKey.of(key, new_passphrase()))
    write_key_file(found, held, replace=True)
    state = "has no passphrase" if remove else "has a new passphrase; its copies are unchanged"
    _build_report(found, held, state).print(as_json=as_json)


@app.command()
def show(
    path: Annotated[Path, typer.Argument(help="Path of a key file, or NAME for keys/NAME.key.")],
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show a key file's public key and principal."""
    held = read_key_file(found := find_key(path, profile))
    states = {EncryptedKey: "has a passphrase", AgentKey: _IN_AGENT}
    _build_report(found, held, states.get(type(held.key), "is usable")).print(as_json=as_json)


@app.command(name="list")
def list_keys(profile: ProfileOption = None, as_json: JsonOption = False) -> None:
    """List the local key files in keys/, with the names that -k accepts."""
    with session(profile, as_json=as_json) as opened:
        held = list(keyring.local_keys(opened.directory))
        owners = [_owner_name(opened, each.content) for each in held]
    rows = [
        (each.name, owner or "-", each.content.key.public_key.hex())
        for each, owner in zip(held, owners, strict=True)
    ]
    Report(
        {
            "keys": [
                {
                    "name": each.name,
                    "public_key": each.content.key.public_key.hex(),
                    "principal": each.content.principal and each.content.principal.hex(),
                    "key_file": str(each.path),
                }
                for each in held
            ]
        },
        f"{counted(len(held), 'key')} in {opened.directory / KEYS_DIRECTORY}.",
        table=Table(("name", "principal", "public key"), rows),
    ).print(as_json=as_json)


@app.command()
def registered(
    options: Options,
    principal: Annotated[
        str, typer.Argument(help="Principal whose keys to list, by name or ID. Default: your own.")
    ] = "",
    at: Annotated[
        int | None, typer.Option(min=0, help="List the keys as of this record sequence number.")
    ] = None,
) -> None:
    """List a principal's keys as registered on the ledger.

    Revoke any key that you do not recognise.
    """
    with options.session() as opened:
        found = _registered_keys(opened, principal, at)
        names = [keyring.key_name(opened.directory, each.key) for each in found]
    rows = [
        (name, each.scope.name.lower(), _status_label(each), f"record {each.registered_at}")
        for name, each in zip(names, found, strict=True)
    ]
    options.report(
        {
            "keys": [
                {
                    "public_key": each.key.hex(),
                    "scope": each.scope.name.lower(),
                    "status": each.status.name.lower(),
                    "registered_at": each.registered_at,
                    "revoked_at": each.revoked_at or None,
                    "until_ns": each.until_ns or None,
                }
                for each in found
            ]
        },
        f"The ledger has {counted(len(found), 'key')}.",
        table=Table(("key", "scope", "state", "since"), rows),
    )


@app.command()
def add(
    options: Options,
    name: Annotated[str, typer.Argument(help="Name for the new key, such as agent.")],
    scope: Annotated[
        KeyScope, typer.Option(help="Scope of the key, which determines what it can sign or read.")
    ],
    days: _Days = None,
    key_file: _KeyFile = None,
) -> None:
    """Register an additional key for your principal.

    Requires an OWNER key. Only operators can add audit, register and operate keys, which may need
    several signatures.
    """
    require_name(name)
    until_ns = TimestampNs(0 if days is None else time.time_ns() + int(days * _NS_PER_DAY))
    with options.session(sends=True) as opened:
        path = key_file or opened.directory / KEYS_DIRECTORY / f"{name}.key"
        held = existing_or_new(path, name)
        receipt = opened.client.keys.add(held.key, Scope[scope.name], until_ns=until_ns)
        principal = opened.client.signer.principal
        # Record the principal in the key file only now that the key is registered.
        write_key_file(path, KeyFile(held.key, principal, held.name), replace=True)
        room = key_quota_warning(opened)
        pending = key_proposal(opened, receipt, held.key.public_key)
    public = held.key.public_key.hex()
    unsaid = [("key file", str(path))] if receipt.missing_signatures else []
    options.signed(
        receipt,
        f"Added a key of scope {scope.value}; it is in {path}.",
        [("principal", principal.hex()), ("public key", public), *unsaid, *pending, *room],
        name=name,
        scope=scope.value,
        principal=principal,
        public_key=public,
        until_ns=until_ns or None,
        key_file=str(path),
    )


@app.command()
def extend(
    options: Options,
    which: Annotated[
        str, typer.Argument(help="Key to extend, by name, file or public key of 64 hex digits.")
    ],
    days: Annotated[
        float, typer.Option(min=0, max=MAX_DAYS, help="Number of days from now until it expires.")
    ] = 365,
) -> None:
    """Postpone a key's expiry, even if it has passed. Its secret, limits and spending stay.

    Requires an OWNER key. An operator's key may need several operators' signatures.
    """
    until_ns = TimestampNs(time.time_ns() + int(days * _NS_PER_DAY))
    with options.session(sends=True, owner=_owner_matcher(which)) as opened:
        public = keyring.resolve_key(opened.directory, which)
        whose = next(
            (each.principal for each in Providers.read(opened).keys if each.key == public),
            keyring.key_principal(opened.directory, which),
        )
        receipt = opened.client.keys.extend(public, until_ns, principal=whose)
        name = keyring.key_name(opened.directory, public)
        pending = key_proposal(opened, receipt, public)
    done = f"The key {name} is now valid until {moment(until_ns)}."
    options.signed(receipt, done, pending, key=public, until_ns=until_ns)


app.command()(rotation.rotate)


@app.command()
def revoke(
    options: Options,
    which: Annotated[
        str, typer.Argument(help="Key to revoke, by name or as a public key of 64 hex digits.")
    ],
    principal: Annotated[
        str,
        typer.Option(
            help="Operator that owns the key, by name or ID. Default: as the ledger lists it."
        ),
    ] = "",
) -> None:
    """Revoke a key and any keys that replaced it.

    Requires an OWNER key or the key itself.
    """
    with options.session(sends=True, owner=_owner_matcher(which)) as opened:
        public = keyring.resolve_key(opened.directory, which)
        providers = Providers.read(opened)
        whose = providers.principal(principal) if principal else None
        rows = [each for each in providers.keys if each.key == public]
        whose = whose or next((each.principal for each in rows), None)
        warn(providers, [Key(KeyOperation.REVOKE, public, each.principal) for each in rows])
        receipt = opened.client.keys.revoke(public, principal=whose)
        name, pending = (
            keyring.key_name(opened.directory, public),
            key_proposal(opened, receipt, public),
        )
    options.signed(receipt, f"Revoked {name}.", pending, key=public)


@app.command()
def delegate(
    options: Options,
    agent: _Key,
    under: Annotated[
        str,
        typer.Option(
            help="Parent SPEND key. Default: none, which detaches the key from its parent."
        ),
    ] = "",
) -> None:
    """Place a SPEND key under a parent key, so that its spending counts towards both keys' limits.

    Requires an OWNER key.
    """
    with options.session(sends=True, owner=_owner_matcher(agent)) as opened:
        public = keyring.resolve_key(opened.directory, agent)
        parent = keyring.resolve_key(opened.directory, under) if under else None
        receipt = opened.client.keys.delegate(public, parent)
        name = keyring.key_name(opened.directory, public)
        place = (
            f"is now delegated from {keyring.key_name(opened.directory, parent)}"
            if parent
            else "no longer has a parent key"
        )
    options.signed(
        receipt,
        f"The key {name} {place}.",
        key=public,
        parent=parent,
    )


@app.command()
def kill(options: Options, agent: _Key) -> None:
    """Revoke a SPEND key and all keys delegated under it.

    Requires an OWNER key or one of the key's ancestors.
    """
    with options.session(sends=True, owner=_owner_matcher(agent)) as opened:
        public = keyring.resolve_key(opened.directory, agent)
        receipt = opened.client.keys.kill(public)
        name = keyring.key_name(opened.directory, public)
    options.signed(receipt, f"Revoked {name} and all keys under it.", key=public)


@app.command()
def recover(
    options: Options,
    name: Annotated[str, typer.Argument(help="Name for the new OWNER key, such as alice-2.")],
    days: Annotated[
        float,
        typer.Option(
            min=0,
            max=MAX_DAYS,
            help="Veto period in days, from 3 to 30, during which an OWNER key can cancel the "
            "recovery.",
        ),
    ] = MIN_RECOVERY_NS / _NS_PER_DAY,
    key_file: _KeyFile = None,
) -> None:
    """Start key recovery: announce a new OWNER key that will replace all other OWNER keys.

    Requires a RECOVERY key.
    """
    require_name(name)
    with options.session(sends=True) as opened:
        path = key_file or opened.directory / KEYS_DIRECTORY / f"{name}.key"
        held = existing_or_new(path, name)
        delay_ns = int(days * _NS_PER_DAY)
        receipt = opened.client.keys.recover(held.key, delay_ns=delay_ns)
        principal = opened.client.signer.principal
        write_key_file(path, KeyFile(held.key, principal, held.name), replace=True)
    public, due_ns = held.key.public_key.hex(), receipt.timestamp_ns + delay_ns
    options.signed(
        receipt,
        f"The key in {path} becomes the OWNER key on {moment(due_ns)}, unless another vetoes it.",
        [("principal", principal.hex()), ("public key", public)],
        name=name,
        principal=principal,
        public_key=public,
        due_ns=due_ns,
        key_file=str(path),
    )


@app.command()
def recovery(
    options: Options,
    principal: Annotated[
        str, typer.Option(help="Principal to check, by name or ID. Default: your own.")
    ] = "",
) -> None:
    """Show a pending key recovery: the new OWNER key and when it takes effect."""
    with options.session() as opened:
        whose = opened.book.principal(principal) if principal else None
        row = opened.client.keys.pending_recovery(whose)
    if row is None:
        options.report({"recovery": None}, "No key recovery is pending.")
        return
    data = json_fields(row, "principal public_key=key recovery_key begun_at due_ns")
    options.report(
        {"recovery": data},
        f"A new key replaces the OWNER keys at {moment(row.due_ns)}; cancel it with `key veto`.",
        [("new key", row.key.hex()), ("started by", row.recovery_key.hex())],
    )


@app.command()
def veto(
    options: Options,
    which: Annotated[
        str,
        typer.Argument(
            help="New key announced by the recovery, by name or in hex. Default: the one that "
            "`key recovery` shows."
        ),
    ] = "",
) -> None:
    """Cancel a pending key recovery and revoke the key that started it.

    Requires an OWNER key.
    """
    with options.session(sends=True) as opened:
        if which:
            announced = keyring.resolve_key(opened.directory, which)
        else:
            row = opened.client.keys.pending_recovery(opened.client.signer.principal)
            if row is None:
                raise InvalidArgument(
                    "No key recovery is pending.", advice="There is nothing to veto."
                )
            announced = row.key
        receipt = opened.client.keys.veto(announced)
    options.signed(
        receipt, "Cancelled the key recovery and revoked the key that started it.", key=announced
    )


def _registered_keys(opened: Session, principal: str, at: int | None) -> list[KeyRow]:
    """Returns a principal's keys. An OPERATE key can list only operators' active keys."""
    find = (
        Providers.read(opened).principal if is_provider_name(principal) else opened.book.principal
    )
    whose = find(principal) if principal else None
    try:
        return opened.client.keys(whose, at=at)
    except AccessDenied:
        keys = Providers.read(opened).keys
        active = [each for each in keys if each.principal == (whose or opened.client.principal)]
        if at is not None or not active:
            raise
    typer.echo("Revoked and expired keys are left out. An AUDIT key can list them.", err=True)
    return active


def _status_label(row: KeyRow) -> str:
    if row.status is KeyStatus.REVOKED:
        return f"revoked by record {row.revoked_at}"
    return f"until {moment(row.until_ns)}" if row.until_ns else "active"


def _owner_matcher(which: str) -> Owns:
    """Returns a predicate that matches signers whose principal owns the key `which`."""
    principal_in = cache(partial(keyring.key_principal, text=which))
    return lambda opened, signer: principal_in(opened.directory) == signer.principal


def _owner_name(opened: Session, held: KeyFile) -> str:
    """Returns the display name of a key file's principal, or "" if it has none."""
    genesis = opened.client.genesis
    if held.principal is not None:
        return opened.book.principal_name(held.principal)
    return "operator" if genesis and held.key.public_key in genesis.operators else ""


def _build_report(path: Path, key_file: KeyFile, state: str) -> Report:
    public_key = key_file.key.public_key.hex()
    principal = None if key_file.principal is None else key_file.principal.hex()
    return Report(
        {
            "path": str(path),
            "name": key_file.name,
            "public_key": public_key,
            "principal": principal,
        },
        f"{path} {state}.",
        [("public key", public_key), ("principal", principal or "not recorded in this file")],
    )
