"""The stored key of the name owner: see `selling/name_owner.py`. All functions block."""

from tallystick import PrincipalId, Signer, SigningKey
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import NAME_OWNER


def read(database: Database) -> Signer | None:
    for row, seed in database.decrypted(NAME_OWNER, database.rows(NAME_OWNER)):
        return Signer(SigningKey(seed), PrincipalId(bytes.fromhex(row["principal"])))
    return None


def save(database: Database, owner: Signer) -> None:
    row = {"name": "names", "principal": owner.principal.hex()}
    with database.change(is_quiet=True) as change:
        sealed = database.cipher(change).encrypt(owner.key.seed, row)
        database.put(change, NAME_OWNER, [row], sealed=sealed)
