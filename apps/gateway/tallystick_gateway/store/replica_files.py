"""The settings and key files that the first gateway gives to its replicas. All functions block."""

from collections.abc import Mapping

from tallystick_gateway.store.database import Database
from tallystick_gateway.store.schema import REPLICA_FILES


def read(database: Database) -> dict[str, bytes]:
    found = database.decrypted(REPLICA_FILES, database.rows(REPLICA_FILES))
    return {row["name"]: content for row, content in found}


def replace(database: Database, files: Mapping[str, bytes]) -> None:
    with database.change() as change:
        cipher = database.cipher(change)
        rows = [
            {"name": name, "sealed": cipher.encrypt(content, {"name": name})}
            for name, content in files.items()
        ]
        change.connection.execute(REPLICA_FILES.delete())
        database.put(change, REPLICA_FILES, rows)
