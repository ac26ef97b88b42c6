"""The API keys of the model servers that were entered in the console. All functions block.

A key is encrypted together with its server's address, so it cannot be read for another address.
"""

from tallystick_gateway.store.database import Database, WriteTransaction
from tallystick_gateway.store.schema import SERVER_KEYS


def read(database: Database) -> dict[str, str]:
    """Returns the keys by address. A server that needs no key has ""."""
    found = database.decrypted(SERVER_KEYS, database.rows(SERVER_KEYS))
    return {row["name"]: key.decode() for row, key in found}


def save(change: WriteTransaction, address: str, key: str) -> None:
    row = {"name": address}
    sealed = change.database.cipher(change).encrypt(key.encode(), row)
    change.database.put(change, SERVER_KEYS, [row], sealed=sealed)


def delete(change: WriteTransaction, address: str) -> None:
    change.connection.execute(SERVER_KEYS.delete().where(SERVER_KEYS.c.name == address))
