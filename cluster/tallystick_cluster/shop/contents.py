"""What a shop needs besides its ledger: which files those are, and whether they are intact.

The same checks guard a start and each copy, so damage never replaces the good copies in a backup.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from cryptography import x509

from tallystick import ConfigurationError, read_key_file
from tallystick.profile import FILE_NAME as PROFILE_FILE
from tallystick.profile import load_profile
from tallystick.texts.address_book import FILE_NAME as BOOK_FILE
from tallystick.texts.address_book import load_book
from tallystick_cluster.layout import CLUSTER_FILE
from tallystick_cluster.shop.directory import Shop
from tallystick_gateway import Settings
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.problems.errors import DatabaseUnavailable
from tallystick_gateway.store import audit_log, encryption, maintenance
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.directory import journal_path
from tallystick_gateway.store.engine import SQLITE_FILE
from tallystick_node.admin.key_backup import KEPT_FILES
from tallystick_node.config import NodeConfig
from tallystick_node.errors import NodeError
from tallystick_node.peers.identity import (
    CA_CERTIFICATE_FILE,
    GENESIS_FILE,
    INCARNATION_BYTES,
    NodeIdentity,
)

DATABASE: Final = f"gateway/{SQLITE_FILE}"
_REQUIRED: Final = (
    "shop.json",
    CLUSTER_FILE,
    PROFILE_FILE,
    CA_CERTIFICATE_FILE,
    GENESIS_FILE,
)
# Only a connection to the ledger shows that these files are intact.
CONNECTION_FILES: Final = (PROFILE_FILE, CA_CERTIFICATE_FILE, GENESIS_FILE)
# Settings, keys, certificates, tokenizers and chat templates.
_GATEWAY_PATTERNS: Final = ("*.toml", "*.key", "*.pem", "*.json", "*.jinja", "secret", "secret.old")


def load_settings(shop: Shop, *, has_backup: bool) -> Settings:
    """Checks the shop's settings and online keys, and returns the gateway's settings.

    Without a backup, the shop can do without its address book and its AUDIT key.

    Raises:
        ConfigurationError: A file is missing or damaged.
    """
    for name in (*_REQUIRED, BOOK_FILE) if has_backup else _REQUIRED:
        if not (shop.directory / name).is_file():
            raise ConfigurationError(f"{shop.directory / name} is missing.")
    if not shop.state.is_ready:
        raise ConfigurationError(f"{shop.notes} is damaged.")
    with _parsing(shop.directory / CLUSTER_FILE):
        layout = shop.layout
    with _parsing(shop.directory / CA_CERTIFICATE_FILE):
        x509.load_pem_x509_certificates(layout.ca_pem)
    load_profile(shop.directory).read_ledger_id()
    load_book(shop.directory)
    settings = Settings.load(shop.gateway)
    for path in _key_files(settings):
        read_key_file(path)
    if has_backup:
        read_key_file(shop.auditor_key_file)
    return settings


def _key_files(settings: Settings) -> list[Path]:
    float_key = settings.top_up.key if settings.top_up else None
    named = settings.key, settings.price_key, settings.register_key, float_key
    return [settings.file(each) for each in named if each]


@contextmanager
def _parsing(path: Path) -> Iterator[None]:
    try:
        yield
    except (LookupError, TypeError, ValueError) as error:
        raise ConfigurationError(f"{path} is damaged.") from error


def read_files(shop: Shop) -> dict[str, bytes]:
    """Returns the checked files for a copy, without the database and the nodes' files."""
    paths = {shop.directory / name for name in (*_REQUIRED, BOOK_FILE)}
    paths.update([shop.auditor_key_file], _key_files(load_settings(shop, has_backup=True)))
    for pattern in _GATEWAY_PATTERNS:
        paths.update(filter(Path.is_file, shop.gateway.rglob(pattern)))
    inside = (x for x in paths if x.is_relative_to(shop.directory) and ".." not in x.parts)
    files = {str(path.relative_to(shop.directory)): path.read_bytes() for path in inside}
    if secret := encryption.from_environment(encryption.SECRET_VARIABLE):
        files.setdefault(f"gateway/{encryption.SECRET_FILE}", f"{secret}\n".encode())
    return files


def read_node_files(directory: Path) -> dict[str, bytes]:
    """Returns a node's settings and keys for a copy, or nothing if they are lost or damaged."""
    try:
        raft_id = NodeConfig.load(directory).raft_id
        NodeIdentity.with_incarnation(directory, raft_id, bytes(INCARNATION_BYTES))
        names = (name for name in KEPT_FILES if (directory / name).exists())
        return {f"{directory.name}/{name}": (directory / name).read_bytes() for name in names}
    except (NodeError, OSError, ValueError):
        return {}


@contextmanager
def open_database(shop: Shop, audit_entry: tuple[int, str]) -> Iterator[Database]:
    """Opens the gateway's database, which must have this entry of the audit log, if it is not 0.

    Raises:
        ConfigurationError: The database or its secret is missing or damaged, or it lacks the entry.
        DatabaseUnavailable: PostgreSQL does not respond.
    """
    with closing(Database(shop.gateway, is_visitor=True)) as database:
        try:
            if not has_audit_entry(database, audit_entry):
                raise ConfigurationError(
                    f"The database of {shop.gateway} is lost, or older than its backup.",
                    advice="To go on with it anyway, pass --backup with a new location.",
                )
            yield database
        except DatabaseUnavailable as error:
            if database.is_remote:
                raise
            raise ConfigurationError(error.details) from error


def check_database(shop: Shop, audit_entry: tuple[int, str]) -> None:
    """Like `open_database`, but also reads all of a SQLite file."""
    with open_database(shop, audit_entry) as database:
        maintenance.check_integrity(database)
        if not audit_log.last_number(database):  # the set-up has written entries
            raise ConfigurationError(
                f"The database of {shop.gateway} is lost.",
                advice="Put it back with `tallystick gateway restore FILE`. Without any backup, "
                "API keys and names are lost: run `tallystick gateway custody export FILE` to "
                "start a new database, and later `tallystick gateway custody recover "
                "keys/custody.seed` for the balances.",
            )


def has_audit_entry(database: Database, entry: tuple[int, str]) -> bool:
    return not entry[0] or _audit_entry(database, entry[0]) == entry


def last_audit_entry(database: Database) -> tuple[int, str]:
    return _audit_entry(database, audit_log.last_number(database))


def _audit_entry(database: Database, number: int) -> tuple[int, str]:
    entries = audit_log.page(database, 1, before=number + 1)
    return (entries[0].number, entries[0].id) if entries else (0, "")


def check_journal(shop: Shop) -> None:
    """Raises `ConfigurationError` if the gateway's journal of open holds is damaged."""
    Journal(journal_path(shop.gateway, 0))
