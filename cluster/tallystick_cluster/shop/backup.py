"""The shop's side of its backup: turns it on, runs its process, and notices when it is stale."""

import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from tallystick import (
    ConfigurationError,
    InvalidArgument,
    Scope,
    TallystickError,
    new_key_file,
    write_key_file,
)
from tallystick.environment import MACHINE
from tallystick.texts.address_book import load_book
from tallystick_admin.addresses import is_loopback, parse_host
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.locations import open_storage
from tallystick_admin.commands.error_conversion import error_text
from tallystick_admin.errors import ClusterError
from tallystick_cli.support.formatting import moment
from tallystick_cluster.shop import limits
from tallystick_cluster.shop.backup_files import BackupFiles
from tallystick_cluster.shop.directory import Progress, Shop, ShopState
from tallystick_gateway import Settings
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind, translatable
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_node.errors import NodeError
from tallystick_node.object_store.storage import DirectoryStorage
from tallystick_node.peers.identity import GENESIS_FILE

# What an unreachable or damaged backup, or a damaged shop, can raise.
ERRORS: Final = (ClusterError, LedgerError, NodeError, OSError)


def describe_error(error: Exception) -> str:
    return error.details if isinstance(error, TallystickError) else f"{error_text(error)}."


def resolve_location(shop: Shop, location: str) -> str:
    """Returns a backup's location in a form that does not depend on the working directory."""
    storage = open_storage(location)
    if not isinstance(storage, DirectoryStorage):
        return str(storage)
    path, home = storage.path.expanduser().resolve(), shop.directory.resolve()
    if path.is_relative_to(home) or home.is_relative_to(path):
        raise InvalidArgument(
            f"Invalid backup location: {location} would be lost together with {shop.directory}.",
            advice="Choose a directory on another disk, or s3://BUCKET/PREFIX.",
        )
    return str(path)


def resolve_option(shop: Shop, location: str) -> tuple[str, str]:
    """Returns the location that `--backup` means, and its path if that has a symbolic link.

    The link may be on the backup's own disk, and so be missing together with the backup.
    """
    resolved, path = resolve_location(shop, location), Path(location).expanduser().absolute()
    with suppress(ConfigurationError):  # a restore replaces a damaged state
        if str(path) == shop.state.backup_link and not path.exists():
            return shop.state.backup, str(path)
    return resolved, str(path) if any(x.is_symlink() for x in (path, *path.parents)) else ""


def require_if_public(shop: Shop, settings: Settings, location: str) -> None:
    """Raises `InvalidArgument` for a shop without a backup that is public or takes cards.

    `location` is the value of --backup. Whether the backup can be reached does not matter.
    """
    if location or shop.state.backup:
        return
    url = settings.console and settings.console.url
    if settings.top_up and settings.top_up.stripe:
        reason = "takes payments through Stripe"
    elif url and not is_loopback(urlsplit(url).hostname or ""):
        reason = f"has the public address {url}"
    elif not is_loopback(parse_host(settings.listen)):
        reason = f"listens for other machines on {settings.listen}"
    else:
        return
    advice = "Add --backup once, with a directory on another machine's disk or s3://BUCKET/PREFIX."
    if shop.state.is_ready and not shop.operator_key_file.exists():
        advice += f" For that start, copy the offline folder to {shop.offline_folder}."
    raise InvalidArgument(
        f"A shop that {reason} needs a backup, because a lost disk would lose every balance.",
        advice=advice,
    )


def require_usable(shop: Shop, location: str) -> None:
    """Raises unless a location is empty, or has a backup of this shop's ledger."""
    storage, own = open_storage(location), shop.directory / GENESIS_FILE
    is_own = own.exists() and storage.read(GENESIS_FILE) == own.read_bytes()
    if not is_own and any(storage.names()):
        raise InvalidArgument(
            f"{location} is not empty, and is not a backup of {shop.directory}.",
            advice="Choose an empty location. To get a shop back from there, pass --restore.",
        )


def create_archive(shop: Shop, location: str) -> None:
    """Starts a backup in a location, if that is empty."""
    storage = open_storage(location)
    if all(name == GENESIS_FILE for name in storage.names()):
        Backup.create(storage, Genesis.decode(shop.layout.genesis))


def turn_on(shop: Shop, location: str) -> None:
    """Makes a location the shop's backup. The first time, this needs the operator's key."""
    if not (shop.state.encryption_key and shop.auditor_key_file.exists()):
        operator = shop.operator_key("The first --backup")
        if operator.public_key not in Genesis.decode(shop.layout.genesis).operators:
            raise ConfigurationError(
                f"{shop.operator_key_file} is not the key that has created this shop's ledger.",
                advice="Use the shop's own offline folder: no other key could restore it.",
            )
        if not shop.auditor_key_file.exists():
            with shop.client() as client:
                auditor = new_key_file(MACHINE.random_bytes(32), "auditor", client.principal)
                client.keys.add(auditor.key, Scope.AUDIT)
            write_key_file(shop.auditor_key_file, auditor)
        files = BackupFiles.of_operator(location, operator)
        shop.gather_offline_folders()
        shop.save_backup_keys(files.encryption_key, files.authentication_key)
    create_archive(shop, location)
    load_book(shop.directory).save()  # in case it was lost, because each copy needs it
    shop.save_progress(Progress())
    shop.save_state(backup=location, backup_link="")


def find_problem(shop: Shop, location: str, started_ns: int) -> Problem | None:
    """Returns the worst problem with the backup of a shop that runs since `started_ns`."""
    progress, directory = shop.progress, shop.directory.resolve()
    if not location:
        return ProblemKind.NO_BACKUP.of(directory=directory)
    if progress.is_missing:
        return ProblemKind.MISSING_BACKUP.of(location=location, directory=directory)
    since_ns = progress.complete_ns if progress.error else max(progress.complete_ns, started_ns)
    if MACHINE.now_ns() - since_ns <= limits.BACKUP_STALE_S * 10**9:
        if progress.shares_file_system:
            return ProblemKind.BACKUP_ON_OWN_DISK.of(location=location, directory=directory)
        return None
    state = (
        translatable("ends at %(time)s") if progress.complete_ns else translatable("is incomplete")
    )
    return ProblemKind.STALE_BACKUP.of(
        location=location,
        state=state,
        time=moment(progress.complete_ns),
        reason=progress.error or translatable("it is slow or stuck."),
        directory=directory,
    )


def restore_notice(state: ShopState) -> Problem | None:
    """Says what a recent restore has got back, and what to repeat."""
    point = state.restore_point
    restored_ns = (point and point.time_ns) or state.restored_ns
    if point is None or MACHINE.now_ns() - restored_ns > limits.RESTORE_NOTICE_S * 10**9:
        return None
    calls = translatable("Its ledger has survived, with the calls and payments.")
    if point.calls_ns is not None:
        calls = translatable(
            "It has all calls and payments up to %(calls_time)s. Later calls are unknown, and "
            "stay unpaid."
        )
    return ProblemKind.SHOP_RESTORED.of(
        time=moment(restored_ns),
        changes_time=moment(point.changes_ns),
        calls_time=moment(point.calls_ns or 0),
        state=calls,
    )


class BackupProcess:
    """The process of backup_process.py."""

    def __init__(self, directory: Path) -> None:
        module = "tallystick_cluster.shop.backup_process"
        self._command = [sys.executable, "-P", "-m", module, str(directory.resolve())]
        self._process: subprocess.Popen[bytes] | None = None

    def ensure_running(self) -> None:
        if self._process is None or self._process.poll() is not None:
            self.stop()
            self._process = subprocess.Popen(
                self._command,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                start_new_session=True,  # Ctrl-C must leave it time for the last calls
            )

    def stop(self) -> None:
        """Waits for a last round."""
        if process := self._process:
            self._process = None
            try:
                with suppress(subprocess.TimeoutExpired):
                    process.communicate(timeout=limits.LAST_ROUND_S)
            finally:
                process.kill()
