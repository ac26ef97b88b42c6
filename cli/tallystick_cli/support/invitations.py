"""Invitations, with which a party joins a ledger without giving anybody its OWNER key.

Registration needs a proof of possession that lives only for minutes, so a key cannot be registered
through an exchange of files. The inviter registers an empty principal with a throwaway key instead,
and the invitee takes it over: see `client.principals.take_over`. The file is secret until then.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated, Final, Literal, Self

import typer
from pydantic import AfterValidator, Field

from tallystick.client import Client
from tallystick.environment import MACHINE
from tallystick.errors import ConfigurationError, InvalidArgument, KeyRefused
from tallystick.keys.keyfile import KeyFile, Signer, existing_or_new, read_key_file, write_key_file
from tallystick.profile import (
    CLIENT_DIRECTORY,
    FILE_NAME,
    KEYS_DIRECTORY,
    find_key,
    find_profile,
    load_profile,
    write_profile,
)
from tallystick.texts.address_book import AddressBook
from tallystick.texts.escaping import for_terminal
from tallystick.texts.settings_files import Address, Section, validate_settings
from tallystick.texts.text_files import read_json, write_text
from tallystick_cli.support.address_book import load_book, require_name
from tallystick_cli.support.options import Options
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import PrincipalId
from tallystick_ledger.limits import SEED_BYTES
from tallystick_ledger.records import PrincipalType
from tallystick_ledger.signing.keys import SigningKey

_LOOPBACK: Final = "127.0.0.1:"
SUFFIX: Final = ".invitation.json"
_FORMAT: Final = "tallystick-invitation/1"
_REACHABLE_WITHIN_S: Final = 10.0
_OptionalKey = Annotated[str, Field(pattern="^([0-9a-f]{64})?$")]
_Id = Annotated[str, Field(pattern="^[0-9a-f]{32}$")]
_Name = Annotated[str, AfterValidator(require_name)]
Names = Annotated[
    list[str], typer.Argument(help="Names of the parties to invite.", metavar="NAME...")
]
Endpoints = Annotated[
    str, typer.Option(help="The nodes' addresses for the invitee, with commas. Default: yours.")
]
Again = Annotated[
    bool,
    typer.Option("--replace", help="Give the name to a new principal, as after a lost invitation."),
]


class TeamKeys(Section):
    """What a gateway knows of a customer: its account, the public key that has its limit, and the
    SPEND key of each API key that is not under that key. Unknown keys are empty.
    """

    account: _Id
    team_key: _OptionalKey
    outside: dict[_Name, _OptionalKey]


class HubTerms(Section):
    """The gateway that invites. `commission` is in percent."""

    name: _Name
    principal: _Id
    unit: _Id
    commission: str = Field(max_length=20)
    team: TeamKeys | None = None


class Invitation(Section):
    """A ledger's profile and units. `key` is the seed of the throwaway key of `principal`, or None
    for a party that is already registered.
    """

    format: Literal["tallystick-invitation/1"]
    name: _Name
    endpoints: tuple[Address, ...] = Field(min_length=1, max_length=64)
    ca: str | None = Field(pattern=r"^[\s -~]+$")
    genesis: str = Field(pattern="^([0-9a-f]{2})+$")
    units: tuple[_Id, ...] = Field(max_length=1_000)
    principal: _Id | None = None
    key: str | None = Field(default=None, pattern="^[0-9a-f]{64}$", repr=False)
    hub: HubTerms | None = None

    @classmethod
    def load(cls, path: Path) -> Self:
        content = read_json(path)
        if not isinstance(content, dict) or content.get("format") != _FORMAT:
            raise ConfigurationError(f"{path} is not an invitation (format {_FORMAT}).")
        return validate_settings(cls, content, str(path))


@contextmanager
def registering() -> Iterator[None]:
    """Names the scopes that can register a principal if the key has another one."""
    try:
        yield
    except KeyRefused as error:
        if error.code != "SCOPE_DENIED":
            raise
        # A session would replace the advice of the original error.
        raise ConfigurationError(
            "Only a REGISTER or OPERATE key can register a principal.",
            advice="Pass one with -k. An operator creates it with `tallystick key add NAME --scope "
            "register`.",
        ) from error


def public_endpoints(client: Client, profile: Path | None) -> tuple[str, ...]:
    """Returns the nodes' addresses for another party.

    A client on a node's own machine uses loopback, so the profile to hand out knows them better.
    """
    file = find_profile(profile)
    if file and all(each.startswith(_LOOPBACK) for each in client.endpoints):
        with suppress(ConfigurationError):
            listed = load_profile(file.parent / CLIENT_DIRECTORY).endpoints
            return tuple(x for x in listed if not x.startswith(_LOOPBACK)) or client.endpoints
    return client.endpoints


def blank_invitation(
    client: Client,
    profile: Path | None,
    book: AddressBook,
    name: str,
    endpoints: str,
    hub: HubTerms | None,
) -> Invitation:
    """Returns an invitation without a principal. `endpoints` is empty for the client's own."""
    if client.genesis is None:
        raise ConfigurationError("An invitation needs `genesis` in the profile.")
    ca = client.proofs.authorities()
    content = {
        "format": _FORMAT,
        "name": name,
        "endpoints": endpoints.replace(",", " ").split() or public_endpoints(client, profile),
        "ca": ca and ca.decode(),
        "genesis": client.genesis.encode().hex(),
        "units": [each.id.hex() for each in book.units.values()],
        "hub": hub,
    }
    return validate_settings(Invitation, content, "The options")


def invite(
    options: Options,
    opened: Session,
    names: list[str],
    endpoints: str,
    *,
    replaces: bool,
    registers: bool = True,
    kind: PrincipalType = PrincipalType.ORGANISATION,
    hub_for: Callable[[str], HubTerms | None] = lambda _: None,
) -> None:
    """Writes and reports an invitation for each name. New names get a principal if `registers`."""
    book = opened.book
    made = [
        blank_invitation(opened.client, options.profile, book, x, endpoints, hub_for(x))
        for x in names
    ]
    for name in names:
        if Path(name + SUFFIX).exists() and not replaces:
            raise InvalidArgument(
                f"{name}{SUFFIX} already exists.", advice="Send it, delete it, or pass --replace."
            )
    if replaces:
        _warn_of_lost_units(opened, names)
    listed, summary = [], "Send each file to its party, which accepts it with its own key."
    for each in {x.name: x for x in made}.values():
        name, seed = each.name, None
        if registers and (replaces or name not in book.principals):
            seed = MACHINE.random_bytes(SEED_BYTES)
            summary = (
                "Send each file to its party in private: whoever uses it first owns the principal."
            )
            with registering():
                book.principals[name] = opened.client.principals.register(SigningKey(seed), kind).id
        elif replaces:
            book.principals.pop(name, None)
        principal = book.principals[name].hex() if name in book.principals else None
        file = each.model_copy(update={"principal": principal, "key": seed and seed.hex()})
        book.save(replace=replaces)
        write_text(Path(name + SUFFIX), file.model_dump_json(indent=2) + "\n", mode=0o600)
        listed.append({"name": name, "principal": principal, "file": name + SUFFIX})
    if registers and not any(each.hub for each in made):
        summary += " The party runs `tallystick principal accept FILE`."
    options.report(
        {"invitations": listed},
        summary,
        [(str(each["name"]), str(each["file"])) for each in listed],
    )


def _warn_of_lost_units(opened: Session, names: list[str]) -> None:
    """Warns that a replaced principal stays the issuer of its units.

    `names` are the parties that are being invited. A principal is replaced if the address book
    already has it under one of these names. If there is none, no unit is read from the ledger.
    """
    replaced = {opened.book.principals[x]: x for x in names if x in opened.book.principals}
    for symbol, entry in opened.book.units.items() if replaced else ():
        row = try_read(partial(opened.client.units.get, entry.id), None)
        if row is not None and row.issuer in replaced:
            warning = (
                f"Warning: the earlier {replaced[row.issuer]}, {row.issuer.hex()}, stays the "
                f"issuer of {symbol}. Only its invitation or its key can use that symbol."
            )
            typer.echo(for_terminal(warning), err=True)


@contextmanager
def accept(options: Options, invitation: Invitation) -> Iterator[Session]:
    """Opens a session as the invited party, after creating its profile and key if necessary.

    It can be repeated after a failure at any step.
    """
    name, found = invitation.name, find_profile(options.profile)
    ca, genesis = invitation.ca and invitation.ca.encode(), bytes.fromhex(invitation.genesis)
    with Client(invitation.endpoints, genesis, tls=ca or None) as invited:
        is_known = bool(found and found.is_file()) and (
            load_profile(found).read_ledger_id() == invited.ledger_id
        )
        file = found if found and (is_known or options.profile) else Path(FILE_NAME)
        files = {"genesis.bin": genesis} | ({"ca.pem": ca} if ca else {})
        if not is_known:
            _require_room(file, files)
        key = own = file.parent / KEYS_DIRECTORY / f"{name}.key"
        if not invitation.key or options.key not in {None, Path(name)}:
            key = _chosen_key(invitation, options.key and find_key(options.key, file))
        elif is_known:
            with Client.from_profile(file, key=_throwaway(invitation)) as client:
                _take_over(client, invitation, own)
        else:
            _take_over(invited, invitation, own)
    if not is_known:  # only now, so that a refused invitation leaves no profile
        for each, data in files.items():
            file.with_name(each).write_bytes(data)
        path = f"{KEYS_DIRECTORY}/{own.name}" if key == own else str(key.resolve())
        write_profile(file, endpoints=invitation.endpoints, ca="ca.pem" if ca else None, key=path)
    with replace(options, profile=file, key=key.resolve()).session(sends=True) as opened:
        book, hub = opened.book, invitation.hub
        for unit in (*invitation.units, *([hub.unit] if hub else [])):
            if book.symbol(book.unit(unit)):
                book.save_unit(unit)
        book.principals.setdefault(name, opened.client.principal)
        if hub:
            book.principals.setdefault(hub.name, book.principal(hub.principal))
        book.save()
        yield opened


def _require_room(profile: Path, files: dict[str, bytes]) -> None:
    paths = {profile.with_name(name): data for name, data in files.items()}
    for path in (profile, *paths):
        if path.exists() and path.read_bytes() != paths.get(path):
            raise ConfigurationError(
                f"{path} belongs to another ledger.", advice="Use an empty directory."
            )
    profile.parent.mkdir(parents=True, exist_ok=True)


def _chosen_key(invitation: Invitation, key: Path | None) -> Path:
    """Checks a key that the user chose. An inviter must never choose one."""
    if key is None:
        raise InvalidArgument(
            "This invitation is for a party that is already registered.",
            advice="Pass your OWNER key with -k, or ask for an invitation with --replace.",
        )
    principal = read_key_file(key).principal
    if principal and invitation.principal not in {None, principal.hex()}:
        raise InvalidArgument(
            f"The invitation is for another principal than that of {key}.",
            advice="Omit -k, or ask the hub for an invitation with --existing --replace.",
        )
    return key


def _throwaway(invitation: Invitation) -> Signer:
    key = SigningKey(bytes.fromhex(invitation.key or ""))
    return Signer(
        key, PrincipalId(bytes.fromhex(invitation.principal or "00" * 16)), invitation.name
    )


def _take_over(client: Client, invitation: Invitation, path: Path) -> None:
    """Writes the OWNER key to `path` once the principal has passed all checks."""
    throwaway, book = _throwaway(invitation), load_book(path.parent.parent)
    name, principal = invitation.name, throwaway.principal
    held = read_key_file(path) if path.exists() else None
    # The first key shows that this invitation is the one that created the file.
    first = client.keys(signer=held.signer())[0] if held and held.principal == principal else None
    if first and first.key == throwaway.public_key:
        return
    if held or book.principals.get(name, principal) != principal:
        raise ConfigurationError(
            f"{name} already has a key or an entry in {book.path.parent.resolve()}.",
            advice="Use an empty directory, or pass the invited principal's key file with -k.",
        )
    client.status(deadline_s=_REACHABLE_WITHIN_S)  # a submission would retry for a minute
    pending = path.with_name(f"{principal.hex()}.pending")
    key = existing_or_new(pending, name).key
    client.principals.take_over(throwaway, key)
    write_key_file(path, KeyFile(key, principal, name))
    pending.unlink()
