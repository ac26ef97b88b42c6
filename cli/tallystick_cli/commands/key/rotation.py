"""`tallystick key rotate`: replaces the secret in a key file.

A key that can spend signs its own rotation, so the ledger keeps its limits, what it has spent, and
its delegations. The other scopes have none of those and cannot sign a rotation, so their owner adds
the new key and revokes the old one.

The new key waits in `FILE.next` until the old one is out of use, so a rerun completes an
interrupted rotation.
"""

import os
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.async_client import AsyncClient
from tallystick.base.blocking_calls import blocking
from tallystick.errors import AccessDenied, InvalidArgument, KeyRefused
from tallystick.keys.keyfile import KeyFile, Signer, read_key_file, write_key_file
from tallystick.keys.protected import AgentKey, EncryptedKey
from tallystick.profile import find_key
from tallystick_cli.support.operators.proposals import key_proposal
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.options import Options, approval_message
from tallystick_cli.support.session import Session
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.limits import SEED_BYTES
from tallystick_ledger.records import Key, Scope
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import KeyRow, KeyStatus

_SIGN_THEIR_ROTATION: Final = Key.SIGNERS["ROTATE"]


def rotate(
    options: Options,
    name: Annotated[Path, typer.Argument(help="Path of a key file, or NAME for keys/NAME.key.")],
) -> None:
    """Replace the secret in a key file. The old one stops working.

    The new key has the same scope, expiry, limits and delegations, and what was spent still counts.
    Requires an OWNER key, an operator's key, or the SPEND or METER key itself.
    """
    path = find_key(name, options.profile)
    old, waiting = read_key_file(path), path.with_name(f"{path.name}.next")
    if isinstance(old.key, AgentKey):
        raise InvalidArgument(
            f"{name} signs through ssh-agent, which cannot create a key.",
            advice="Add another one with `tallystick key add --key-file`, and revoke this one.",
        )
    if isinstance(old.key, EncryptedKey):
        old.key.unlock()  # before a request's deadline starts
    with options.session(sends=True, owner=lambda _, x: x.principal == old.principal) as opened:
        client = opened.client
        if old.principal not in {None, client.principal}:
            raise InvalidArgument(
                f"{name} is another principal's key.", advice="Pass its owner's key with -k."
            )
        old = replace(old, principal=client.principal)
        first = _first_key(client, read_key_file(waiting).signer()) if waiting.exists() else None
        if first is None:
            row, new = _active_row(opened, old.key.public_key, name), _next_key(old, waiting)
            if row.scope in _SIGN_THEIR_ROTATION:
                client.keys.rotate(new, signer=old.signer())
            else:
                added = client.keys.add(new, row.scope, until_ns=row.until_ns)
                first = new.public_key
                if added.missing_signatures:
                    pending = key_proposal(opened, added, new.public_key)
                    options.signed(added, "", [*pending, ("afterwards", "run this command again")])
                    return
        public = read_key_file(waiting).key.public_key
        was_added = first == public
        facts = _revoke(opened, old.key.public_key) if was_added else []
        waiting.replace(path)
    options.report(
        {"public_key": public.hex(), "key_file": str(path)},
        f"{path} has a new key. Restart the programs that use it.",
        facts,
    )


@blocking
async def _first_key(client: AsyncClient, signer: Signer) -> bytes | None:
    """Returns the first key of a key's rotation chain, or None if the key is not active."""
    try:
        return (await client.limits._delegation_chain(signer))[0]  # noqa: SLF001 - not public
    except AccessDenied:
        return None


def _active_row(opened: Session, key: PublicKey, name: Path) -> KeyRow:
    """Returns the row of a key that this command can replace, or raises `InvalidArgument`."""
    client = opened.client
    rows = [each for each in Providers.read(opened).keys if each.principal == client.principal]
    row = next((each for each in rows or client.keys() if each.key == key), None)
    if row is None or row.status is KeyStatus.REVOKED or 0 < row.until_ns <= client.now_ns():
        raise InvalidArgument(
            f"The key {name} is expired, revoked or unknown.",
            advice=f"If it has expired, run `tallystick key extend {name}` first. If somebody "
            f"else has rotated it, `tallystick key revoke {name}` revokes their key too.",
        )
    if row.scope is Scope.OPERATE:
        raise InvalidArgument(
            f"{name} is an OPERATE key.", advice="Use `tallystick provider request-key`."
        )
    return row


def _next_key(old: KeyFile, path: Path) -> SigningKey:
    """Returns the key in `path`. Creates it if necessary, with the old key's passphrase."""
    if not path.exists():
        key = SigningKey(os.urandom(SEED_BYTES))
        if isinstance(old.key, EncryptedKey):
            key = old.key.protect(key)
        write_key_file(path, replace(old, key=key))
    return read_key_file(path).key


def _revoke(opened: Session, key: PublicKey) -> list[tuple[str, str]]:
    """Revokes a key unless it is revoked, and returns the report's lines."""
    try:
        receipt = opened.client.keys.revoke(key)
    except KeyRefused as error:
        if error.refusal is not Code.KEY_STATE:
            raise
        return []
    state = approval_message(receipt.missing_signatures, "done")
    return [("revocation of the old key", state), *key_proposal(opened, receipt, key)]
