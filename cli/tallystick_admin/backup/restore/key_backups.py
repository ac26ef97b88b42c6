"""Checks whether key backups would restore their nodes."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.saved_keys import LedgerKeys
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.peers.identity import COSIGNER_SEED_FILE, IDENTITY_DIRECTORY


def key_problems(found: Backup, directories: Sequence[Path]) -> list[str]:
    keys = LedgerKeys.from_backup(found)
    return [why for each in directories if (why := keys.problem_with(each, str(found.storage)))]


def _need_lost_history(found: Backup, copies: Sequence[Path]) -> list[str]:
    return [
        f"Add an [archive] section to {each / CONFIG_FILE}: older history was declared lost."
        for each in copies
        if found.lost.epochs and NodeConfig.load(each).archive is None
    ]


def key_backups_in(path: Path) -> list[Path]:
    return [each.parent for each in sorted(path.glob(f"*/{IDENTITY_DIRECTORY}"))]


def cosigner_keys(directories: Iterable[Path]) -> list[SigningKey]:
    """Returns the readable cosigner keys in node directories or key backups."""
    found = []
    for directory in directories:
        with suppress(OSError, LedgerError, ValueError):
            found.append(
                SigningKey((directory / IDENTITY_DIRECTORY / COSIGNER_SEED_FILE).read_bytes())
            )
    return found


def check_key_backups(found: Backup, paths: Sequence[Path]) -> list[int]:
    """Checks key backups and returns their Raft IDs. Those of former nodes are skipped.

    Raises:
        CommandFailed: A key backup is missing or would not restore its node.
    """
    if not paths:
        return []
    gone, copies = found.contents.membership(found.genesis).gone, list[Path]()
    for path in paths:
        current = [
            each
            for each in key_backups_in(path)
            if not (each / CONFIG_FILE).exists() or NodeConfig.load(each).raft_id not in gone
        ]
        copies += current or [path]
    if problems := key_problems(found, copies) or _need_lost_history(found, copies):
        raise CommandFailed(
            f"The backup is valid, but some key backups cannot be used. {' '.join(problems)}"
        )
    return sorted({NodeConfig.load(each).raft_id for each in copies})
