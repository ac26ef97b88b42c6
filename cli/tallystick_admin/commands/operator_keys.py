"""`provider request-key` and `approve-key`: new operator keys that never leave their owners.

The owner signs a proof of possession offline, so it needs no working key on the ledger. The request
holds one record: a PRINCIPAL for a new operator, or a KEY that adds an OPERATE key to an existing
one. Approving the second kind also revokes that operator's other OPERATE keys.
"""

import hashlib
import json
from pathlib import Path
from typing import Annotated, Final

import tomlkit
import typer

from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.profile import KEYS_DIRECTORY, find_profile, load_profile
from tallystick.reading.powers import Powers
from tallystick.texts.escaping import for_terminal
from tallystick.texts.text_files import read_bytes, read_json, read_text, write_text
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.newcomer import assign_key, new_operator
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.operators.consequences import review
from tallystick_cli.support.operators.pending_votes import require_one_newcomer
from tallystick_cli.support.operators.proposals import describe, propose
from tallystick_cli.support.operators.provider_proofs import read_proofs
from tallystick_cli.support.operators.providers import Providers, provider_number
from tallystick_cli.support.options import JsonOption, Options, ProfileOption
from tallystick_cli.support.output import Report
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import LedgerId, PrincipalId
from tallystick_ledger.records import (
    Key,
    KeyOperation,
    Principal,
    PrincipalType,
    Record,
    Scope,
    decode,
)
from tallystick_node.admin.join import FEWEST_DIGITS, FINGERPRINT_DIGITS, matches_fingerprint
from tallystick_node.directory_sync import replace_file

_FORMAT: Final = "tallystick/operator-key-request/v1"
_SIGN_LAST: Final = (
    "An old key still works. If {} is among the approvers, it must run this command last, or "
    "again: an old key can withdraw its approval, and each revocation voids it."
)


def request_key(
    key_file: Annotated[Path, typer.Argument(help="New key file, from `tallystick key new`.")],
    replaces: Annotated[
        str,
        typer.Option(
            help="Operator whose keys the new key replaces, such as provider-2. Default: none, "
            "which asks for a new operator without a node."
        ),
    ] = "",
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Ask for a new operator key, for example to replace a lost or leaked one.

    It writes a request without secrets, and makes the profile sign with the new key.
    """
    genesis = load_profile(profile).read_genesis()
    if genesis is None:
        raise ConfigurationError(
            "The profile has no genesis file.", advice="Add a `genesis` setting to the profile."
        )
    path = key_file.with_name(f"{key_file.stem}.request.json")
    with command_errors(path):
        if replaces:
            operator = _find_operator(genesis, profile, replaces)
            key, possession = assign_key(genesis, key_file, operator)
            record: Key | Principal = Key(
                KeyOperation.ADD, key, operator, Scope.OPERATE, possession
            )
        else:
            record = new_operator(genesis, key_file)
        encoded = record.encode()
        content = {"format": _FORMAT, "ledger": genesis.ledger_id.hex(), "record": encoded.hex()}
        write_text(path, json.dumps(content, indent=1) + "\n")
        is_selected = _select_key(find_profile(profile), key_file)
    use = "The profile now signs with the new key" if is_selected else "Pass the new key with -k"
    Report(
        {"file": str(path), "public_key": record.key.hex(), "fingerprint": _fingerprint(encoded)},
        f"Send {path} to the operators, and share the fingerprint over a separate channel. {use}, "
        "which works once a quorum has run `tallystick provider approve-key FILE FINGERPRINT`.",
        [("public key", record.key.hex()), ("fingerprint", _fingerprint(encoded))],
    ).print(as_json=as_json)


def approve_key(
    options: Options,
    file: Annotated[Path, typer.Argument(help="File from `tallystick provider request-key`.")],
    fingerprint: Annotated[
        str,
        typer.Argument(
            help="Fingerprint of the request, obtained separately from the key's owner. At least "
            f"{FEWEST_DIGITS} digits."
        ),
    ],
) -> None:
    """Approve a new operator key, and revoke the operator keys that it replaces.

    Each operator of a quorum runs the same command. It is safe to repeat.
    """
    with command_errors(file), options.session(sends=True) as opened:
        new = _read_request(file, opened.client.ledger_id)
        if not matches_fingerprint(fingerprint, _fingerprint(new.encode())):
            raise InvalidArgument(
                "The fingerprint does not match, so nothing was signed.",
                advice=f"Get at least {FEWEST_DIGITS} digits from the key's owner. If they still "
                "differ, the file was altered in transit.",
            )
        powers = opened.client.orders.powers()
        providers = Providers.of(opened, powers)
        records, later = _changes(providers, powers, new)
        changes, missing, facts = [describe(providers, x) for x in records], 0, []
        if records:
            require_one_newcomer(providers, records)
            review(providers, records, _other_keys(providers, new))
            signed = propose(opened, records)
            missing, facts = signed.receipt.missing_signatures, signed.facts
            if missing and records != [new]:
                facts.append(("note", _SIGN_LAST.format(providers.label(new.principal))))
    summary = "The new key is in force. Make a backup now: earlier ones do not know this key."
    if missing:
        summary = f"Not in force yet: {counted(missing, 'more operator')} must run this command."
    if later:
        summary += (
            " The old key is not revoked yet: once the new key is in force, a quorum must run "
            "this command again, without the old key."
        )
    data = {"changes": changes, "missing_signatures": missing, "deferred": later}
    options.report(data, summary, facts)


def _find_operator(genesis: Genesis, profile: Path | None, name: str) -> PrincipalId:
    """Resolves a name without the ledger, because the profile's key may be lost."""
    book = Options(profile).book()
    if (raft_id := provider_number(name)) is None:
        return book.principal(name)
    found = {x.operator(genesis) for x in read_proofs(book.path.parent) if x.raft_id == raft_id}
    if len(found) != 1:
        raise InvalidArgument(
            f"This profile does not know which operator {name} is.",
            advice="Pass its ID: the `principal` in another operator's `provider list --json`.",
        )
    return found.pop()


def _select_key(profile: Path | None, key_file: Path) -> bool:
    """Sets the profile's key, and returns whether it could."""
    if profile is None or profile.suffix != ".toml":
        return False
    settings = tomlkit.parse(read_text(profile))
    settings["key"] = str(_key_setting(profile.parent.resolve(), key_file.resolve()))
    write_text(profile, tomlkit.dumps(settings))
    return True


def _key_setting(folder: Path, key_file: Path) -> Path:
    """Returns a path to the key that still holds after the profile's folder is moved.

    A key that lies beside that folder is copied into it. One from any other place, such as a
    removable disk, stays only there.
    """
    if key_file.is_relative_to(folder):
        return key_file.relative_to(folder)
    copy, content = folder / KEYS_DIRECTORY / key_file.name, read_bytes(key_file)
    if key_file.parent != folder.parent or (copy.exists() and copy.read_bytes() != content):
        return key_file
    copy.parent.mkdir(mode=0o700, exist_ok=True)
    replace_file(copy, content, is_private=True)
    typer.echo(for_terminal(f"The profile has a copy of the private key: {copy}"), err=True)
    return copy.relative_to(folder)


def _read_request(path: Path, ledger_id: LedgerId) -> Key | Principal:
    """Returns the request's record, which can only be a new operator or a new OPERATE key."""
    content = read_json(path, error_type=InvalidArgument)
    try:
        record, ledger = decode(bytes.fromhex(content["record"])), content["ledger"]
        is_operator = (
            isinstance(record, Principal) and record.principal_type is PrincipalType.OPERATOR
        )
        is_key = isinstance(record, Key) and record.scope is Scope.OPERATE
        is_request = content["format"] == _FORMAT and (is_operator or is_key)
    except (LedgerError, LookupError, TypeError, ValueError):
        is_request = False
    if not is_request or not isinstance(record, Key | Principal):
        raise InvalidArgument(
            f"{path} is not a request for an operator key, or it was corrupted in transit.",
            advice="Pass the file that `tallystick provider request-key` wrote.",
        )
    if ledger != ledger_id.hex():
        raise InvalidArgument(
            f"{path} is for another ledger.", advice=f"Ask for a request for {ledger_id.hex()}."
        )
    return record


def _changes(
    providers: Providers, powers: Powers, new: Key | Principal
) -> tuple[list[Record], int]:
    """Returns what can be signed now, and the number of revocations that must wait.

    A key cannot sign its own revocation. The ledger also checks each signature of a revocation
    against the quorum, in which the operator counts only once its new key is in force.
    """
    keys = [x for x in powers.keys if x.principal == new.principal and x.scope is Scope.OPERATE]
    added = next((each for each in keys if each.key == new.key), None)
    older = [x.key for x in keys if added is None or x.registered_at < added.registered_at]
    replaced = older if isinstance(new, Key) else []
    can_revoke = added is not None or len(powers.operators) > powers.quorum
    own = providers.opened.client.signer.public_key
    now = [Key(KeyOperation.REVOKE, x, new.principal) for x in replaced if can_revoke and x != own]
    adding: list[Record] = [] if added else [new]
    return [*adding, *now], len(replaced) - len(now)


def _other_keys(providers: Providers, new: Key | Principal) -> list[str]:
    return [
        f"The {each.scope.name} key {each.key.hex()} of {providers.label(each.principal)} keeps "
        f"working. If it was lost or stolen too, a quorum runs `tallystick key revoke "
        f"{each.key.hex()}`."
        for each in providers.keys
        if each.principal == new.principal and each.scope is not Scope.OPERATE
    ]


def _fingerprint(encoded: bytes) -> str:
    return hashlib.sha256(encoded).hexdigest()[:FINGERPRINT_DIGITS]
