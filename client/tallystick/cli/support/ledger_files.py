"""Finds out which ledger a file is about, for commands that take the files of two ledgers.

This only sorts: nothing in a file is believed until the command has verified it.
"""

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from tallystick.errors import TallystickError
from tallystick.texts.members_files import find_history
from tallystick.texts.text_files import read_text
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.proofs.checkpoints import origin_of


def files_of(
    genesis: Genesis,
    among: Sequence[Genesis],
    paths: Iterable[Path] | None,
    origin_in: Callable[[Path], str],
) -> list[Path]:
    """Returns the files that are not about another of some ledgers.

    A damaged file, or one of none of them, stays in the list, so that its reader reports it.

    Args:
        genesis: The ledger whose files are wanted.
        among: All ledgers that the command was given.
        paths: What the user has named.
        origin_in: Reads which ledger a file is about; see `checkpoints.origin_of`.
    """
    others = {origin_of(each) for each in among} - {origin_of(genesis)}

    def is_others(path: Path) -> bool:
        try:
            return origin_in(path) in others
        except (OSError, LedgerError, TallystickError):
            return False

    return [path for path in paths or () if not (others and is_others(path))]


def history_of(
    genesis: Genesis, among: Sequence[Genesis], members: Iterable[Path] | None, directory: Path
) -> History:
    """Returns who a ledger's nodes were: by the longest file given, or that in a directory.

    Raises:
        InvalidArgument: A file cannot be read, or proves nothing about these ledgers.
    """
    given: Sequence[Path | None] = files_of(genesis, among, members, _origin_in_members)
    found = (find_history(genesis, path, directory) for path in given or [None])
    return max(found, key=lambda history: len(history.steps))


def origin_in_restored(path: Path) -> str:
    """Reads which ledger the operators have restored; empty for a file without decisions."""
    notes = restore.parse_all(read_text(path))
    return restore.Restoration.parse(notes[0].text).origin if notes else ""


def _origin_in_members(path: Path) -> str:
    return origin_of(MembersFile.parse(read_text(path)).genesis)
