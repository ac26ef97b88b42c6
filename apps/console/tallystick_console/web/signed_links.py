"""Login links that a provider signs itself, with its OWNER key.

The signature covers the ledger, the console's address, the provider's account and the METER key
that this hub holds, so a link is of no use elsewhere. The hub stores the time of each provider's
last link and accepts only later ones, so a link works once.
"""

import re
from typing import Final

from tallystick import AccessDenied, Client, KeyRow, KeyStatus, PublicKey, Scope, SigningKey
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.logins import CONSOLE_PATH, Login, Role
from tallystick_gateway.store.provider_records import claim_signed_link
from tallystick_gateway.store.providers import ProviderFile, ProviderStore
from tallystick_ledger.signing.keys import is_valid_signature

PREFIX: Final = "signed."
LIFE_S: Final = 300
_AHEAD_S: Final = 60  # for a provider whose clock is fast
_SECRET: Final = re.compile(r"signed\.([0-9a-f]{32})\.([0-9]{1,19})\.([0-9a-f]{192})")


def sign_link(client: Client, url: str, file: ProviderFile, key: SigningKey) -> str:
    now_ns = client.now_ns()
    proof = key.public_key + key.sign(_message(client, url, file, now_ns))
    return f"{url}{CONSOLE_PATH}/link#{PREFIX}{file.account}.{now_ns}.{proof.hex()}"


def is_owner_key(client: Client, file: ProviderFile, key: bytes, reader: SigningKey) -> bool:
    try:
        (row,) = client.rows.get(KeyRow, [key], signer=reader)
    except AccessDenied:
        return False
    return (
        row is not None
        and (row.principal.hex(), row.scope) == (file.principal, Scope.OWNER)
        and row.status is KeyStatus.ACTIVE
        and not 0 < row.until_ns <= client.now_ns()
    )


def redeem_link(client: Client, database: Database, url: str, secret: str) -> Login | None:
    """Returns a link's login; None if it is invalid, used or expired."""
    if not (found := _SECRET.fullmatch(secret)):
        return None
    account, at_ns, proof = found[1], int(found[2]), bytes.fromhex(found[3])
    if not -_AHEAD_S * 10**9 < client.now_ns() - at_ns < LIFE_S * 10**9:
        return None
    members = (x.file for x in ProviderStore(database).all() if not x.is_removed)
    file, key = next((x for x in members if x.account == account), None), PublicKey(proof[:32])
    if file is None or not is_valid_signature(key, _message(client, url, file, at_ns), proof[32:]):
        return None
    if not is_owner_key(client, file, key, file.signer(file.meter_key).key):
        return None
    return Login(Role.PROVIDER, account) if claim_signed_link(database, account, at_ns) else None


def _message(client: Client, url: str, file: ProviderFile, at_ns: int) -> bytes:
    ids = client.ledger_id + file.account_id + file.signer(file.meter_key).public_key
    return b"tallystick/console-login/v1\0" + ids + f"{at_ns} {url}".encode()
