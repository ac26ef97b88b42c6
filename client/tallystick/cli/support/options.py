"""The common options of commands that use a ledger, and the client that these options name.

A command whose first parameter is `options: Options` has these options; `groups.load` gives them to
typer one by one. Where no key is named, `session` takes that of the account's owner if it lies
beside the profile.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Any, Final, TypeAlias

import typer

from tallystick.cli.support import keyring
from tallystick.cli.support.address_book import AddressBook, load_book
from tallystick.cli.support.formatting import counted
from tallystick.cli.support.output import Report, Table
from tallystick.cli.support.refusal_messages import explain
from tallystick.cli.support.session import Owns, Session, find_signer, owner_of
from tallystick.client import Client
from tallystick.errors import AccessDenied, ConfigurationError, ConnectionFailed, RecordRefused
from tallystick.keys.keyfile import Signer, read_key_file
from tallystick.profile import find_key, find_profile, load_profile
from tallystick.results import Receipt
from tallystick.texts.escaping import Exact
from tallystick_ledger.ids import NO_ID, EnvelopeId, PrincipalId

_REACHABLE_WITHIN_S = 10.0
_NAMED_KEYS = 10
_ANSWER_WITHIN_S: Final = 5.0
# How a node says whose key asked, where that key may not see the answer.
_BELONGS_TO: Final = re.compile("this key belongs to ([0-9a-f]{32})")
# What fits into the ledger's nanoseconds. It has a shorter limit of its own for each kind of thing.
MAX_DAYS: Final = 100_000
MAX_SECONDS: Final = MAX_DAYS * 86_400

ProfileOption: TypeAlias = Annotated[
    Path | None,
    typer.Option(
        "--profile",
        "-p",
        envvar="TALLYSTICK_PROFILE",
        help="Profile file, or a cluster's directory. Default: ./tallystick.toml",
    ),
]
KeyOption: TypeAlias = Annotated[
    Path | None,
    typer.Option(
        "--key",
        "-k",
        help="The key that signs and reads: a file, or NAME for keys/NAME.key. Default: the key of "
        "the account's owner if it is in keys/, else the profile's.",
    ),
]
YesOption: TypeAlias = Annotated[
    bool, typer.Option("--yes", "-y", help="Ask no questions, as about an amount without a unit.")
]
ReferenceOption: TypeAlias = Annotated[
    str,
    typer.Option(
        help="Your own id for it: a number, or a text such as pi_3Nx.",
        show_default=False,
    ),
]
# `--reference X --unique` is the earlier spelling of `--idempotency-key X`.
UniqueOption: TypeAlias = Annotated[bool, typer.Option("--unique", hidden=True)]
IdempotencyKeyOption: TypeAlias = Annotated[
    str | None,
    typer.Option(
        help="A reference that can be used only once, so that a retry is safe. The ledger "
        "remembers it for 100 days, unless `tallystick status` says otherwise.",
        metavar="KEY",
    ),
]
JsonOption: TypeAlias = Annotated[bool, typer.Option("--json", help="Print one JSON object.")]
AmountArgument: TypeAlias = Annotated[
    list[str],
    typer.Argument(help="12.50 USD, or whole smallest steps without a unit.", metavar="AMOUNT"),
]


@dataclass(frozen=True)
class Options:
    """The options of a command that reads or signs with a key."""

    yes = False
    profile: ProfileOption = None
    key: KeyOption = None
    as_json: JsonOption = False

    def session(
        self, *, sends: bool = False, owner: str | Owns | None = None
    ) -> AbstractContextManager[Session]:
        """Opens the client that the options name; see `session`."""
        asks = {"yes": self.yes, "as_json": self.as_json}
        return session(self.profile, self.key, sends=sends, owner=owner, **asks)

    def book(self) -> AddressBook:
        """Reads the address book beside the profile."""
        found = find_profile(self.profile)
        return load_book(Path() if found is None else found.parent)

    def print(self, report: Report) -> None:
        """Prints what the command found or did."""
        report.print(as_json=self.as_json)

    def report(
        self,
        data: dict[str, Any],
        summary: str,
        facts: Sequence[tuple[str, str]] = (),
        table: Table | None = None,
    ) -> None:
        """Prints a `Report` of these."""
        self.print(Report(data, summary, facts, table))

    def signed(
        self,
        receipt: Receipt,
        summary: str,
        facts: Sequence[tuple[str, str]] = (),
        **data: object,
    ) -> None:
        """Reports what a signed record did, or how many more operators have to sign it.

        Args:
            receipt: The envelope's.
            summary: For people: what it did.
            facts: For people; see `Report`.
            data: For programs, beside the receipt; ids become hexadecimal.
        """
        shown = {
            name: each.hex() if isinstance(each, bytes) else each for name, each in data.items()
        }
        done = once_signed(receipt.missing_signatures, summary)
        self.report({**shown, "receipt": receipt_data(receipt)}, done, facts)

    def posted(self, receipt: Receipt, did: str, **data: object) -> None:
        """Reports what a record did, with the numbers that find it again; see `signed`."""
        found = [("envelope", receipt.envelope_id.hex())]
        self.signed(receipt, f"{did}; sequence number {receipt.sequence}.", found, **data)


@dataclass(frozen=True)
class AmountOptions(Options):
    """The options of a command that also reads an amount."""

    yes: YesOption = False


@contextmanager
def session(
    profile: Path | None,
    key: Path | None = None,
    *,
    sends: bool = False,
    owner: str | Owns | None = None,
    yes: bool = False,
    as_json: bool = False,
) -> Iterator[Session]:
    """Opens the client that a command's options name.

    Args:
        profile: `--profile`.
        key: `--key`.
        sends: Whether an envelope will be sent. Then a missing connection is reported at once; the
            SDK would try as long as the envelope lives.
        owner: An account, by name or id, or a test for `find_signer`: without `key`, the command
            uses the key of its owner.
        yes: `--yes`: ask no questions.
        as_json: `--json`: ask no questions, and print only the result.

    Raises:
        ConfigurationError: Profile, key or address book is missing or wrong.
        ConnectionFailed: `sends`, and no node answers.
        RecordRefused: As the block raised it, with what people need to know added.
    """
    found = find_profile(profile)
    directory = Path() if found is None else found.parent
    book = load_book(directory)
    with ExitStack() as stack:
        client = stack.enter_context(_open(profile, key))
        if sends:
            client.status(deadline_s=_REACHABLE_WITHIN_S)
        opened = Session(client, book, directory, asks=not (yes or as_json))
        signer = None if key or owner is None else _owners_key(opened, owner, sends=sends)
        if signer is not None:
            client = stack.enter_context(Client.from_profile(profile, key=signer))
            if sends:
                client.status(deadline_s=_REACHABLE_WITHIN_S)  # also gets the ledger's time
            opened = replace(opened, client=client)
            if not as_json:
                typer.echo(f"Using the key {signer.name}.", err=True)
        try:
            yield opened
        except RecordRefused as error:
            explain(opened, error)
            raise
        except AccessDenied as error:
            names = [held.name for held in keyring.held_keys(directory)]
            if key is None and names:
                error.advice = f"Add -k NAME. The keys here are {', '.join(names[:_NAMED_KEYS])}."
            raise


def receipt_data(receipt: Receipt) -> dict[str, object]:
    """Returns a receipt for JSON."""
    return {
        "envelope_id": receipt.envelope_id.hex(),
        "sequence": receipt.sequence,
        "timestamp_ns": Exact(receipt.timestamp_ns),
        "records": receipt.record_count,
        "ok": receipt.ok,
        "missing_signatures": receipt.missing_signatures,
        "duplicate": receipt.duplicate,
    }


def once_signed(missing: int, done: str) -> str:
    """Says what was done, or that `missing` more operators have to sign it first."""
    if not missing:
        return done
    operators = f"{counted(missing, 'more operator')} {'has' if missing == 1 else 'have'}"
    return f"Not in force yet: {operators} to sign it. `tallystick proposal list` shows it to them."


def _open(profile: Path | None, key: Path | None) -> Client:
    """Makes the client; if the key file names no principal, asks the ledger whose key it is."""
    try:
        return Client.from_profile(profile, key=key)
    except ConfigurationError:
        signer = _known_to_ledger(profile, key)
        if signer is None:
            raise
        return Client.from_profile(profile, key=signer)


def _owners_key(opened: Session, owner: str | Owns, *, sends: bool) -> Signer | None:
    """Finds a key of the account's owner; None to keep the client's key."""
    if isinstance(owner, str):
        account = opened.book.account(owner)
        if not sends and opened.row_of(account) is not None:
            return None  # the profile's read key will do
        owner = owner_of(account)
    signer = find_signer(opened, owner)
    return None if signer is None or _signs_for(opened.client, signer) else signer


def _signs_for(client: Client, signer: Signer) -> bool:
    """Whether a client signs with this key already."""
    with suppress(ConfigurationError):
        return client.signer.public_key == signer.public_key
    return False


def _known_to_ledger(profile: Path | None, key: Path | None) -> Signer | None:
    """Asks the ledger whose key it is, if the key file does not say.

    Args:
        profile: `--profile`.
        key: `--key`; None for the profile's.

    Returns:
        None where the file says it, the key is not registered, or no node answers.
    """
    path = load_profile(profile).key if key is None else find_key(key, profile)
    if path is None or not path.is_file():
        return None
    content = read_key_file(path)
    if content.principal is not None:
        return None
    stranger = Signer(content.key, PrincipalId(NO_ID))
    with Client.from_profile(profile, key=stranger) as client:
        principal = _principal_of(client)
    return None if principal is None else Signer(content.key, principal, path.stem)


def _principal_of(client: Client) -> PrincipalId | None:
    """Requests something no key may read: the refusal names the principal of the signing key."""
    try:
        client.get_envelope(EnvelopeId(NO_ID), deadline_s=_ANSWER_WITHIN_S)
    except AccessDenied as error:
        found = _BELONGS_TO.search(error.details)
        return PrincipalId(bytes.fromhex(found[1])) if found else None
    except ConnectionFailed:
        return None
    return None
