"""The part of the address book that has payees on other ledgers, and agents.

Each is the introduction that made it known, in `introductions/NAME.json` beside
`tallystick-book.json`. That file itself gets no new entries: earlier releases refuse a book with
keys that they do not know. A payee's name is `provider@north`, an agent's has no `@`.

A name gets another account, key or ledger only if that was asked for, and `north` is the same
ledger in all names.
"""

from pathlib import Path
from typing import Final

from tallystick import limits
from tallystick.bridging.introductions import Introduction
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.book import Book, require_name
from tallystick.texts.text_files import locked, read_text, write_text
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.members_file import History
from tallystick_ledger.roster import Roster
from tallystick_ledger.saved_documents import did_you_mean

DIRECTORY: Final = "introductions"
_SUFFIX: Final = ".json"


class Known:
    """The introductions of one address book; reads a file again when it has changed."""

    def __init__(self, directory: Path | None) -> None:
        """Reads nothing yet; `directory` has the address book, None to keep all in memory."""
        self._directory = None if directory is None else directory / DIRECTORY
        self._read: dict[str, tuple[tuple[int, int], Introduction]] = {}

    def names(self) -> list[str]:
        """Returns the names of all payees and agents, sorted."""
        if self._directory is None:
            return sorted(self._read)
        files = self._directory.glob(f"*{_SUFFIX}")
        return sorted(each.stem for each in files if not each.name.startswith("."))

    def agents(self) -> dict[str, Introduction]:
        """Returns the agents by name."""
        return {name: self.get(name) for name in self.names() if "@" not in name}

    def payees(self, ledger_name: str = "") -> dict[str, Introduction]:
        """Returns the payees by name: those on this ledger, or all."""
        names = (name for name in self.names() if "@" in name)
        return {name: self.get(name) for name in names if ledger_name in {"", _ledger_of(name)}}

    def get(self, name: str) -> Introduction:
        """Returns a payee or an agent.

        Raises:
            InvalidArgument: Nobody was introduced under this name.
            ConfigurationError: Its file is damaged.
        """
        found = self._find(name)
        if found is None:
            raise InvalidArgument(
                f"{name!r} is not in the address book{did_you_mean(name, self.names())}.",
                advice=f"Ask for its introduction, then: tallystick introduce FILE --as {name}",
            )
        return found

    def add(self, name: str, introduction: Introduction, *, replace: bool = False) -> None:
        """Keeps an introduction. A newer one for the same account and key replaces the older.

        Args:
            name: `provider@north` for a payee, a plain name for an agent.
            introduction: Of that account.
            replace: Whether the name may get another account, unit, key, ledger or URL.

        Raises:
            InvalidArgument: It may not, and would; or other names use `north` for another ledger.
            ConfigurationError: The file cannot be written.
        """
        if self._directory is None:
            self._require_free(name, introduction, replace=replace)
            self._read[name] = ((0, 0), introduction)
            return
        try:
            self._directory.mkdir(exist_ok=True)
            with locked(self._directory):
                self._require_free(name, introduction, replace=replace)
                write_text(self._directory / f"{name}{_SUFFIX}", introduction.text)
        except OSError as error:
            problem = f"{self._directory} cannot be written: {error.strerror}."
            raise ConfigurationError(problem) from error

    def _require_free(self, name: str, new: Introduction, *, replace: bool) -> None:
        _require_whole_name(name)
        if not replace and (old := self._find(name)):
            meanings = {
                "ledger": old.ledger_id == new.ledger_id,
                "account": old.account == new.account,
                "unit": (old.unit, old.symbol, old.exponent)
                == (new.unit, new.symbol, new.exponent),
                "key": old.key == new.key,
                "URL": old.url == new.url,
            }
            if other := [what for what, is_same in meanings.items() if not is_same]:
                raise InvalidArgument(
                    f"{name} is in the address book with another {' and '.join(other)}. "
                    "Nothing was replaced.",
                    advice="Choose another name. Or confirm the change with the account's owner, "
                    "and add --replace.",
                )
        ledger_name = _ledger_of(name)
        others = (each for each in self.names() if each != name and _ledger_of(each) == ledger_name)
        neighbour = next(others, None) if ledger_name else None
        if neighbour and self.get(neighbour).ledger_id != new.ledger_id:
            raise InvalidArgument(
                f"In the address book, {ledger_name} is another ledger: that of {neighbour}.",
                advice="Choose another name after the @.",
            )

    def _find(self, name: str) -> Introduction | None:
        _require_whole_name(name)
        stamp, kept = self._read.get(name, (None, None))
        if self._directory is None:
            return kept
        path = self._directory / f"{name}{_SUFFIX}"
        try:
            stat = path.stat()
        except OSError:
            return None
        if stamp != (stat.st_ino, stat.st_mtime_ns):
            try:
                kept = Introduction.parse(read_text(path, max_bytes=limits.MAX_INTRODUCTION_BYTES))
            except InvalidArgument as error:
                raise ConfigurationError(
                    f"{path} is damaged. {error.details}", advice="Remove it, and introduce again."
                ) from error
            self._read[name] = ((stat.st_ino, stat.st_mtime_ns), kept)
        return kept


def known_histories(where: Book | Path) -> dict[str, History]:
    """Returns the other ledgers by name, each with the longest history of its nodes that is known.

    Args:
        where: An address book, or its directory, which is that of the profile.

    Raises:
        ConfigurationError: An introduction is damaged.
    """
    if isinstance(where, Book):
        where = where.path.parent
    found: dict[str, History] = {}
    for name, payee in Known(where).payees().items():
        if len(payee.history.steps) > len(found.setdefault(_ledger_of(name), payee.history).steps):
            found[_ledger_of(name)] = payee.history
    return found


def known_ledgers(where: Book | Path) -> list[tuple[str, Genesis, Roster | None]]:
    """Like `known_histories`, with the newest roster; None if the nodes have never changed."""
    return [
        (name, history.genesis, history.newest if len(history.rosters) > 1 else None)
        for name, history in known_histories(where).items()
    ]


def _ledger_of(name: str) -> str:
    return name.partition("@")[2]


def _require_whole_name(name: str) -> None:
    for part in name.split("@", 1):
        require_name(part)
