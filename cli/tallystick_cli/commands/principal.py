"""`tallystick principal`: commands that register and list principals."""

from collections import defaultdict
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import KeyFile, existing_or_new, write_key_file
from tallystick.profile import KEYS_DIRECTORY
from tallystick.texts.hexadecimal import bytes_of
from tallystick_cli.support import invitations, keyring
from tallystick_cli.support.address_book import ReplaceOption, require_name, require_unused
from tallystick_cli.support.formatting import counted, join_names
from tallystick_cli.support.operators.group import minority_warnings
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.options import (
    JsonOption,
    Options,
    ProfileOption,
    approval_message,
    receipt_data,
    session,
)
from tallystick_cli.support.output import Report, Table
from tallystick_cli.support.progress import tracking
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import PrincipalId
from tallystick_ledger.limits import KEY_BYTES
from tallystick_ledger.records import PrincipalType
from tallystick_ledger.state_rows import AccountFlags

app = typer.Typer(
    no_args_is_help=True, help="Register principals: the owners of keys and accounts."
)

_OWN_OPERATOR_KEY: Final = (
    "Another party keeps its key to itself with `tallystick node request`, or without a node with "
    "`tallystick provider request-key`."
)


class Type(StrEnum):
    """The principal types accepted by `--type`."""

    ORGANISATION = "organisation"
    INDIVIDUAL = "individual"
    SERVICE = "service"
    OPERATOR = "operator"


@app.command()
def new(
    options: Options,
    names: Annotated[
        list[str],
        typer.Argument(
            help="Names for the new principals in the address book, such as alice.",
            metavar="NAME...",
        ),
    ],
    key_file: Annotated[
        Path | None,
        typer.Option(
            help="Principal's key file, created if missing. Default: keys/NAME.key next to the "
            "profile."
        ),
    ] = None,
    kind: Annotated[
        Type, typer.Option("--type", help="Type of the principal.")
    ] = Type.ORGANISATION,
) -> None:
    """Register new principals, each with its own OWNER key.

    Requires an operator key.
    """
    for name in names:
        require_name(name)
    if key_file is not None and len(names) > 1:
        raise InvalidArgument(
            "--key-file cannot be used with multiple principals.", advice="Pass a single name."
        )
    if key_file and not key_file.exists() and len(bytes_of(str(key_file))) == KEY_BYTES:
        raise InvalidArgument(
            "--key-file is a file with a private key, not a public key.",
            advice=_OWN_OPERATOR_KEY
            if kind is Type.OPERATOR
            else "To let the party keep its own key, use `tallystick principal invite`.",
        )
    if kind is Type.OPERATOR:
        warning = (
            "Warning: the new operator's private key is on this machine, and gives you a vote."
        )
        typer.echo(f"{warning} {_OWN_OPERATOR_KEY}", err=True)
    with options.session(sends=True) as opened:
        if kind is Type.OPERATOR and (powers := Providers.read(opened).powers):
            count = len(powers.operators)
            for warning in minority_warnings(count + len(names), powers.quorum, count):
                typer.echo(f"Warning: {warning}", err=True)
        with tracking("registering") as track:
            tracked = track(names, len(names))
            made = [_register(opened, name, key_file, PrincipalType[kind.name]) for name in tracked]
    missing = max(each["receipt"]["missing_signatures"] for each in made)
    if len(made) > 1:
        place = Path(made[0]["key_file"]).parent
        options.report(
            {"principals": made},
            approval_message(
                missing, f"Registered {join_names(names)}; their keys are in {place}."
            ),
            [(each["name"], each["principal"]) for each in made],
        )
        return
    (only,) = made
    options.report(
        only,
        approval_message(missing, f"Registered {only['name']}; its key is in {only['key_file']}."),
        [("principal", only["principal"]), ("public key", only["public_key"])],
    )


def _register(
    opened: Session, name: str, key_file: Path | None, kind: PrincipalType
) -> dict[str, Any]:
    """Registers one principal, saves its key file and returns its JSON report."""
    path = key_file or opened.directory / KEYS_DIRECTORY / f"{name}.key"
    if not path.exists():  # for an existing key file, the ledger reports whether it is registered
        require_unused(name, opened.book.principals)
    held = existing_or_new(path, name)
    created = opened.client.principals.register(held.key, kind)
    # Record the principal in the key file only now that the key is registered.
    write_key_file(path, KeyFile(held.key, created.id, name), replace=True)
    opened.book.principals[name] = PrincipalId(created.id)
    opened.book.save()
    return {
        "name": name,
        "principal": created.hex,
        "public_key": held.key.public_key.hex(),
        "key_file": str(path),
        "receipt": receipt_data(created.receipt),
    }


@app.command()
def invite(
    options: Options,
    names: invitations.Names,
    kind: Annotated[
        Type, typer.Option("--type", help="Type of the principal.")
    ] = Type.ORGANISATION,
    endpoints: invitations.Endpoints = "",
    replace: invitations.Again = False,
) -> None:
    """Write NAME.invitation.json, with which a party joins and creates its own OWNER key.

    Requires a REGISTER or OPERATE key.
    """
    if kind is Type.OPERATOR:
        raise InvalidArgument("An operator cannot be invited.", advice=_OWN_OPERATOR_KEY)
    with options.session(sends=True) as opened:
        invitations.invite(
            options, opened, names, endpoints, replaces=replace, kind=PrincipalType[kind.name]
        )


@app.command()
def accept(
    options: Options, invitation: Annotated[Path, typer.Argument(help="The invitation file.")]
) -> None:
    """Accept an invitation: create a profile and your own OWNER key, and revoke the inviter's."""
    invited = invitations.Invitation.load(invitation)
    with invitations.accept(options, invited) as opened:
        ids = {"principal": opened.client.principal.hex(), "ledger": opened.client.ledger_id.hex()}
        # An operator may have registered units for this principal since it wrote the invitation.
        issued = [row.unit for row in opened.own_accounts() if row.flags & AccountFlags.ISSUANCE]
        symbols = [opened.book.save_unit(unit.hex()) for unit in issued]
    options.report(
        {"name": invited.name, **ids},
        f"Joined as {invited.name}. Keep a copy of {opened.directory / KEYS_DIRECTORY}. "
        "Nobody can reset a lost key, unless you first run `tallystick key add vault --scope "
        "recovery` and store that key elsewhere.",
        [*ids.items(), *(("issuer of", symbol) for symbol in symbols)],
    )


@app.command()
def add(
    name: Annotated[str, typer.Argument(help="Name for the principal in the address book.")],
    principal: Annotated[str, typer.Argument(help="ID of the principal to add.")],
    replace: ReplaceOption = False,
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Add an existing principal to the address book."""
    require_name(name)
    with session(profile) as opened:
        principal_id = opened.book.principal(principal)
        opened.book.principals[name] = principal_id
        opened.book.save(replace=replace)
    Report(
        {"name": name, "principal": principal_id.hex()}, f"Added {name} to the address book."
    ).print(as_json=as_json)


@app.command(name="list")
def list_principals(profile: ProfileOption = None, as_json: JsonOption = False) -> None:
    """List the principals in the address book and their local keys."""
    with session(profile, as_json=as_json) as opened:
        principals = opened.book.principals
        held = list(keyring.local_keys(opened.directory))
    owned = defaultdict[PrincipalId | None, list[str]](list)
    for each in held:
        owned[each.content.principal].append(each.name)
    keys = {name: owned[principal] for name, principal in principals.items()}
    Report(
        {
            "principals": [
                {"name": name, "principal": principal.hex(), "keys": keys[name]}
                for name, principal in principals.items()
            ]
        },
        f"{counted(len(principals), 'principal')} in the address book.",
        table=Table(
            ("name", "keys here", "principal"),
            [
                (name, ", ".join(keys[name]) or "-", principal.hex())
                for name, principal in principals.items()
            ],
        ),
    ).print(as_json=as_json)
