"""The options that most commands share, and the session (client and address book) built from them.

A command gets these options by declaring `options: Options` as its first parameter, which
`command_table.load` expands for typer. Without `--key`, `session` uses the account owner's key if
it is stored next to the profile.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Any, Final, TypeAlias

import typer

from tallystick.building.references import resolve_reference
from tallystick.client import Client
from tallystick.errors import AccessDenied, ConfigurationError, ConnectionFailed, RecordRefused
from tallystick.keys.keyfile import Signer, read_key_file
from tallystick.keys.protected import EncryptedKey
from tallystick.profile import find_key, find_profile, load_profile
from tallystick.results import Receipt
from tallystick.texts.escaping import Exact, for_terminal
from tallystick_cli.support import keyring
from tallystick_cli.support.address_book import AddressBook, load_book
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.output import Report, Table
from tallystick_cli.support.session import Owns, Session, SoleOwner, find_signer, owner_matcher
from tallystick_ledger.ids import NO_ID, EnvelopeId, PrincipalId
from tallystick_ledger.signing.keys import ExternalKey

_REACHABLE_WITHIN_S = 10.0
_GATEWAY_KEY: Final = "gateway/meter.key"
_BY_SCOPE = "a key of scope"
_PARTY = "the party that must sign the command"
_NAMED_KEYS = 10
_ANSWER_WITHIN_S: Final = 5.0
# Upper bound that fits the ledger's nanosecond timestamps. The ledger enforces shorter limits.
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
        help="Key for signing and reading: a file path, or NAME for keys/NAME.key. Default: the "
        "account owner's key in keys/, or else the profile's key.",
    ),
]
_YesOption: TypeAlias = Annotated[
    bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")
]
_ReferenceOption: TypeAlias = Annotated[
    str,
    typer.Option(
        help="Your own reference for this transaction: a number, or a string such as pi_3Nx.",
        show_default=False,
    ),
]
_IdempotencyKeyOption: TypeAlias = Annotated[
    str | None,
    typer.Option(
        help="Unique reference that makes retries safe: the ledger rejects a second use. "
        "Remembered for 100 days by default; see `tallystick status`.",
        metavar="KEY",
    ),
]
JsonOption: TypeAlias = Annotated[
    bool, typer.Option("--json", help="Print the result as one JSON object.")
]
AmountArgument: TypeAlias = Annotated[
    list[str], typer.Argument(help="Amount with a unit, such as 12.50 USD.", metavar="AMOUNT")
]


@dataclass(frozen=True)
class Options:
    yes = False
    profile: ProfileOption = None
    key: KeyOption = None
    as_json: JsonOption = False

    def session(
        self, *, sends: bool = False, owner: str | Owns | None = None, party: str = _PARTY
    ) -> AbstractContextManager[Session]:
        """Opens a session with these options. See the `session` function."""
        asks = {"yes": self.yes, "as_json": self.as_json}
        return session(self.profile, self.key, sends=sends, owner=owner, party=party, **asks)

    def book(self) -> AddressBook:
        """Loads the profile's address book without connecting to a node."""
        found = find_profile(self.profile)
        return load_book(Path() if found is None else found.parent)

    def print(self, report: Report) -> None:
        report.print(as_json=self.as_json)

    def report(
        self,
        data: dict[str, Any],
        summary: str,
        facts: Sequence[tuple[str, str]] = (),
        table: Table | None = None,
    ) -> None:
        self.print(Report(data, summary, facts, table))

    def signed(
        self,
        receipt: Receipt,
        summary: str,
        facts: Sequence[tuple[str, str]] = (),
        **data: object,
    ) -> None:
        """Prints a `signed_report`."""
        self.print(signed_report(receipt, summary, facts, **data))

    def posted(self, receipt: Receipt, did: str, **data: object) -> None:
        """Prints a `posted_report`."""
        self.print(posted_report(receipt, did, (), **data))


@dataclass(frozen=True)
class ConfirmedOptions(Options):
    yes: _YesOption = False


@dataclass(frozen=True)
class PaymentOptions(Options):
    reference: _ReferenceOption = "0"
    idempotency_key: _IdempotencyKeyOption = None

    def __post_init__(self) -> None:
        """Refuses an invalid reference or key before the command connects or prompts."""
        resolve_reference(self.reference, self.idempotency_key)


@dataclass(frozen=True)
class TransferOptions(PaymentOptions):
    yes: _YesOption = False


@contextmanager
def session(
    profile: Path | None,
    key: Path | None = None,
    *,
    sends: bool = False,
    owner: str | Owns | None = None,
    yes: bool = False,
    as_json: bool = False,
    party: str = _PARTY,
) -> Iterator[Session]:
    """Opens a client and the address book, and selects the signing key.

    Args:
        profile: The `--profile` option.
        key: The `--key` option.
        sends: Whether the command submits an envelope. If so, a connection failure is reported up
            front; the SDK would otherwise retry until the envelope expires.
        owner: An account name or ID, or a predicate for `find_signer`. Selects the key if `key` is
            None.
        yes: Whether to skip confirmation prompts.
        as_json: Whether to skip prompts and print only the result.
        party: Whom the predicate `owner` matches, for the error if no key does.

    Raises:
        ConfigurationError: The profile, key or address book is missing or invalid.
        ConnectionFailed: `sends` is set and no node is reachable.
        RecordRefused: Re-raised from the block with added details.
    """
    found = find_profile(profile)
    directory = Path() if found is None else found.parent
    book = load_book(directory)
    with _open(profile, key or _stand_in(profile, sends=sends)) as client:
        if sends:
            client.status(deadline_s=_REACHABLE_WITHIN_S)
        opened = Session(client, book, directory, asks=not (yes or as_json))
        signer = None if key or owner is None else _owners_key(opened, owner, sends=sends)
        if signer is not None and not _signs_for(client, signer):
            client._connection.signers.switch_to(signer)  # noqa: SLF001 - to keep the connection
            opened = Session(client, book, directory, asks=opened.asks)
            if not as_json:
                typer.echo(for_terminal(f"Using the key {signer.name}."), err=True)
        if sends and book.units:
            opened.load_units(deadline_s=None)  # a contradiction must show before anything is sent
        try:
            yield opened
        except RecordRefused as error:
            from tallystick_cli.support import refusal_messages  # noqa: PLC0415 - rarely needed

            refusal_messages.explain_rejection(opened, error)
            raise
        except AccessDenied as error:
            names = [held.name for held in keyring.local_keys(directory)]
            listed = ", ".join(names[:_NAMED_KEYS])
            if key is None and names:
                error.advice = f"Add -k NAME. Available keys: {listed}."
                # Without the right key, the default key was used, which the node then blames.
                if sends and owner is not None and signer is None and _BY_SCOPE in error.details:
                    party = f"the owner of {owner}" if isinstance(owner, str) else party
                    error.details = f"This needs a key of {party}. None was found among: {listed}."
                    error.advice = "Check the arguments and their order, or pass that key with -k."
            raise


def signed_report(
    receipt: Receipt, summary: str, facts: Sequence[tuple[str, str]] = (), **data: object
) -> Report:
    """Returns the result of a signed request, including its receipt.

    If operator signatures are missing, it says so instead of `summary`. `data` is added to the JSON
    output, with IDs in hex.
    """
    shown = {name: each.hex() if isinstance(each, bytes) else each for name, each in data.items()}
    done = approval_message(receipt.missing_signatures, summary)
    return Report({**shown, "receipt": receipt_data(receipt)}, done, facts)


def posted_report(
    receipt: Receipt, did: str, facts: Sequence[tuple[str, str]] = (), **data: object
) -> Report:
    """Returns a `signed_report` that also shows the sequence number and the envelope ID."""
    found = [("envelope", receipt.envelope_id.hex()), *facts]
    return signed_report(receipt, f"{did}; sequence number {receipt.sequence}.", found, **data)


def receipt_data(receipt: Receipt) -> dict[str, object]:
    return {
        "envelope_id": receipt.envelope_id.hex(),
        "sequence": receipt.sequence,
        "timestamp_ns": Exact(receipt.timestamp_ns),
        "records": receipt.record_count,
        "ok": receipt.ok,
        "missing_signatures": receipt.missing_signatures,
        "duplicate": receipt.duplicate,
    }


def approval_message(missing: int, done: str) -> str:
    """Returns the success message `done`, or a notice that `missing` more operators must sign."""
    if not missing:
        return done
    operators = f"{counted(missing, 'more operator')} {'has' if missing == 1 else 'have'}"
    return f"Not in force yet: {operators} to sign it. `tallystick proposal list` shows it to them."


def _stand_in(profile: Path | None, *, sends: bool) -> Path | None:
    """Returns the key of a shop's gateway, for reads while the profile's own key is offline."""
    found = find_profile(profile)
    if sends or found is None or not os.access(found.parent / _GATEWAY_KEY, os.R_OK):
        return None
    own = load_profile(profile).key
    return found.parent / _GATEWAY_KEY if own and not own.exists() else None


def _open(profile: Path | None, key: Path | None) -> Client:
    """Creates a client, asking the ledger for the principal if the key file has none."""
    try:
        return Client.from_profile(profile, key=key)
    except ConfigurationError:
        signer = _signer_from_ledger(profile, key)
        if signer is None:
            raise
        return Client.from_profile(profile, key=signer)


def signer_of(profile: Path | None, key: Path | None) -> Signer:
    """Returns the signer that a session with this key would have."""
    with suppress(ConfigurationError):  # the ledger may know the key's principal
        if signer := load_profile(profile).read_signer(key):
            return signer
    with _open(profile, key) as client:
        return client.signer


def _owners_key(opened: Session, owner: str | Owns, *, sends: bool) -> Signer | None:
    """Returns the local key of the principal that owns the command's target, or None if there
    is none or the default key can make the read.
    """
    if isinstance(owner, str):
        account = opened.book.account(owner)
        if not sends and opened.fetch_account(account) is not None:
            return None  # the profile's key can already read the account
        owner = owner_matcher(account)
    return _find_unlocked(opened, owner)


def _find_unlocked(opened: Session, owns: Owns) -> Signer | None:
    """Like `find_signer`, but tries a protected key only if no plain one matches, and skips those
    that cannot sign.
    """
    errors = []

    def is_plain(signer: Signer) -> bool:
        return not isinstance(signer.key, ExternalKey)

    def protected_key_owns(opened: Session, signer: Signer) -> bool:
        try:
            if isinstance(signer.key, EncryptedKey):
                signer.key.unlock()  # before a request's deadline starts
            return owns(opened, signer)
        except ConfigurationError as error:
            errors.append(error)
            return False

    protected: Owns = protected_key_owns
    if isinstance(owns, SoleOwner):
        protected = replace(owns, owns=protected_key_owns)
    found = find_signer(opened, owns, is_plain)
    found = found or find_signer(opened, protected, lambda signer: not is_plain(signer))
    if found is None and errors:
        raise errors[0]
    return found


def _signs_for(client: Client, signer: Signer) -> bool:
    with suppress(ConfigurationError):
        return client.signer.public_key == signer.public_key
    return False


def _signer_from_ledger(profile: Path | None, key: Path | None) -> Signer | None:
    """Builds a signer for a key file that has no principal, by asking the ledger.

    Returns None if the file names a principal, the key is not registered, or no node is reachable.
    """
    path = load_profile(profile).key if key is None else find_key(key, profile)
    if path is None or not path.is_file():
        return None
    content = read_key_file(path)
    if content.principal is not None:
        return None
    stranger = content.signer(PrincipalId(NO_ID))
    with Client.from_profile(profile, key=stranger) as client:
        principal = _look_up_principal(client)
    return None if principal is None else Signer(content.key, principal, path.stem)


def _look_up_principal(client: Client) -> PrincipalId | None:
    """Finds a key's principal by sending a read that the node denies, because the error names the
    principal.
    """
    try:
        client.get_envelope(EnvelopeId(NO_ID), deadline_s=_ANSWER_WITHIN_S)
    except AccessDenied as error:
        return error.key_principal
    except ConnectionFailed:
        return None
    return None
