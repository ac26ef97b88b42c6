"""The address book of relayers and of payees on other ledgers.

Each introduction is stored as `introductions/NAME.json` next to `tallystick-book.json`. That file
is left unchanged, because earlier releases reject unknown keys in it. A payee's name looks like
`provider@north`. A relayer's name has no `@`.

A name's account, key or ledger changes only on explicit request, and `north` means the same ledger
in every name.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from tallystick import limits
from tallystick.cross_ledger.introductions import Introduction
from tallystick.errors import ConfigurationError, InvalidArgument
from tallystick.texts.address_book import AddressBook, require_name
from tallystick.texts.members_files import keep, read_kept
from tallystick.texts.text_files import locked, read_text, write_text
from tallystick_ledger.config.toml_json_parsing import did_you_mean
from tallystick_ledger.governance.members_file import History, MembersFile, file_name
from tallystick_ledger.ids import LedgerId

DIRECTORY: Final = "introductions"
_SUFFIX: Final = ".json"
_FILE: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]*\.json")
_NAMING_BYTES: Final = 4  # the length of the ledger ID prefix in a destination
PROBABLY_FORGED: Final = (
    "A payment cannot distinguish the two ledgers. One of them is probably forged."
)


class RemoteAddressBook:
    """Stores the introductions of relayers and remote payees, reloading changed files."""

    def __init__(self, directory: Path | None) -> None:
        """Stores introductions under `directory`, or in memory if it is None."""
        self._directory = None if directory is None else directory / DIRECTORY
        self._read: dict[str, tuple[tuple[int, int], Introduction]] = {}
        self._learned: dict[LedgerId, History] = {}

    def names(self) -> list[str]:
        """Returns the names of all introductions, sorted."""
        if self._directory is None:
            return sorted(self._read)
        try:
            files = os.listdir(self._directory)  # noqa: PTH208 - each payment does it
        except FileNotFoundError:
            return []
        except OSError as error:
            problem = f"Failed to read {self._directory}: {error.strerror}."
            raise ConfigurationError(problem) from error
        return sorted(each.removesuffix(_SUFFIX) for each in files if _FILE.fullmatch(each))

    def relayers(self) -> dict[str, Introduction]:
        """Returns the relayers' introductions, by name."""
        return {name: self.get(name) for name in self.names() if "@" not in name}

    def payees(self) -> dict[str, Introduction]:
        """Returns the payees' introductions, by name (`payee@ledger`)."""
        return {name: self.get(name) for name in self.names() if "@" in name}

    def one_payee_per_ledger(self) -> dict[str, Introduction]:
        """Returns one payee's introduction for each remote ledger, by ledger name."""
        names = {_ledger_name(each): each for each in self.names() if "@" in each}
        return {ledger_name: self.get(name) for ledger_name, name in names.items()}

    def history(self, payee: Introduction) -> History:
        """Returns the latest known membership history of the payee's ledger.

        Raises:
            ConfigurationError: The members file next to the address book is corrupt.
        """
        if payee.ledger_id not in self._learned:
            path = self._members_path(payee.ledger_id)
            file = MembersFile(payee.genesis) if path is None else read_kept(path, payee.genesis)
            self._learned[payee.ledger_id] = History.kept(file)
        learned = self._learned[payee.ledger_id]
        return learned if learned.continues(payee.history) else payee.history

    def save_history(self, file: MembersFile, history: History) -> None:
        """Caches a remote ledger's verified membership, and saves it for `tallystick verify`."""
        self._learned[file.genesis.ledger_id] = history
        if path := self._members_path(file.genesis.ledger_id):
            with suppress(OSError, ConfigurationError):  # the address book may be read-only
                keep(path, MembersFile(file.genesis, file.steps))

    def _members_path(self, ledger_id: LedgerId) -> Path | None:
        return None if self._directory is None else self._directory.parent / file_name(ledger_id)

    def get(self, name: str) -> Introduction:
        """Returns the introduction saved under `name`.

        Raises:
            InvalidArgument: No introduction has this name.
            ConfigurationError: The introduction's file is corrupt.
        """
        found = self._find(name)
        if found is None:
            raise InvalidArgument(
                f"{name!r} is not in the address book{did_you_mean(name, self.names())}.",
                advice=f"Ask for its introduction, then: tallystick introduce FILE --as {name}",
            )
        return found

    def add(self, name: str, introduction: Introduction, *, replace: bool = False) -> None:
        """Saves an introduction under `name`.

        A newer introduction for the same account and key replaces the older one.

        Args:
            name: A name like `provider@north` for a payee, or one without `@` for a relayer.
            introduction: The introduction to save.
            replace: Whether to allow a change of the name's account, unit, key, ledger or URL.

        Raises:
            InvalidArgument: The change requires `replace`, or conflicts with another introduction.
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
            problem = f"Failed to write to {self._directory}: {error.strerror}."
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
            if changed := [what for what, is_same in meanings.items() if not is_same]:
                raise InvalidArgument(
                    f"{name} is already in the address book with a different "
                    f"{' and '.join(changed)}. Nothing was replaced.",
                    advice="Choose another name. Or confirm the change with the account's owner, "
                    "and add --replace.",
                )
        if "@" not in name:
            return
        for other in self.names():
            if "@" in other and not (replace and other == name):
                self._require_consistent(name, new, other)

    def _require_consistent(self, name: str, new: Introduction, other: str) -> None:
        """Raises InvalidArgument if the introduction `new` conflicts with the introduction
        `other`.
        """
        old, ledger_name = self.get(other), _ledger_name(other)
        if old.ledger_id != new.ledger_id:
            if ledger_name == _ledger_name(name):
                raise InvalidArgument(
                    f"The address book already uses the name {ledger_name} for a different ledger.",
                    advice="Choose another name after the @.",
                )
            if share_id_prefix(old.ledger_id, new.ledger_id):
                raise InvalidArgument(
                    "Suspicious introduction: its ledger ID has the same prefix as the ID of a "
                    f"different ledger, {ledger_name}.",
                    advice=PROBABLY_FORGED,
                )
            return
        advice = (
            "One of the two introductions is wrong. Check with that ledger's operators, and keep "
            "only the correct one."
        )
        if any(
            a != b for a, b in zip(self.history(old).rosters, new.history.rosters, strict=False)
        ):
            raise InvalidArgument(
                f"This introduction and that of {other} list different nodes for the same ledger.",
                advice=advice,
            )
        if old.unit == new.unit and (old.symbol, old.exponent) != (new.symbol, new.exponent):
            raise InvalidArgument(
                f"This introduction defines its unit as {new.symbol} with {new.exponent} "
                f"decimals, but {other} defines it as {old.symbol} with {old.exponent}.",
                advice=advice,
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
                    f"{path} is corrupt. {error.details}",
                    advice="Delete the file and add the introduction again.",
                ) from error
            self._read[name] = ((stat.st_ino, stat.st_mtime_ns), kept)
        return kept


def known_histories(where: AddressBook | Path) -> dict[str, History]:
    """Returns the longest known membership history of each remote ledger, by name.

    Raises:
        ConfigurationError: An introduction file is corrupt.
    """
    if isinstance(where, AddressBook):
        where = where.path.parent
    known, found = RemoteAddressBook(where), dict[str, History]()
    for name, payee in known.payees().items():
        history = known.history(payee)
        if len(history.steps) > len(found.setdefault(_ledger_name(name), history).steps):
            found[_ledger_name(name)] = history
    return found


def share_id_prefix(one: LedgerId, other: LedgerId) -> bool:
    return one[:_NAMING_BYTES] == other[:_NAMING_BYTES]


def _ledger_name(name: str) -> str:
    return name.partition("@")[2]


def _require_whole_name(name: str) -> None:
    for part in name.split("@", 1):
        require_name(part)
