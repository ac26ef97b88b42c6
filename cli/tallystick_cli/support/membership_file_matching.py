"""Matches members files and restore decisions to the ledgers they belong to.

This only sorts the files. Their contents are not trusted until the command verifies them.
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


def files_for_ledger(
    genesis: Genesis,
    among: Sequence[Genesis],
    paths: Iterable[Path] | None,
    origin_in: Callable[[Path], str],
) -> list[Path]:
    """Returns `paths`, excluding files that belong to one of the other ledgers in `among`.

    Corrupt or unrelated files are kept, so that their parser reports them. `origin_in` reads a
    file's ledger origin: see `checkpoints.origin_of`.
    """
    others = {origin_of(each) for each in among} - {origin_of(genesis)}

    def is_others(path: Path) -> bool:
        try:
            return origin_in(path) in others
        except (OSError, LedgerError, TallystickError):
            return False

    return [path for path in paths or () if not (others and is_others(path))]


def longest_history(
    genesis: Genesis, among: Sequence[Genesis], members: Iterable[Path] | None, directory: Path
) -> History:
    """Returns the longest known membership history of a ledger.

    Uses the given members files, or the one in `directory` if none applies.

    Raises:
        InvalidArgument: A file is unreadable or is not valid for these ledgers.
    """
    given: Sequence[Path | None] = files_for_ledger(genesis, among, members, _origin_in_members)
    found = (find_history(genesis, path, directory) for path in given or [None])
    return max(found, key=lambda history: len(history.steps))


def origin_in_restored(path: Path) -> str:
    """Returns the origin string that identifies the ledger in a restore decision file, or "" if the
    file is empty.
    """
    notes = restore.parse_all(read_text(path))
    return restore.Restoration.parse(notes[0].text).origin if notes else ""


def _origin_in_members(path: Path) -> str:
    return origin_of(MembersFile.parse(read_text(path)).genesis)
