"""Notes each new account's name and ID before its envelope is sent.

A command that opens many accounts saves the address book once, at its end. If it is killed before
that, its repeat finds the accounts here.
"""

import os
from collections.abc import Container, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tallystick.client import Client
from tallystick.errors import ConfigurationError
from tallystick.keys.keyfile import Signer
from tallystick.texts.text_files import locked, sync_directory_if_supported, write_text
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.limits import ID_BYTES

JOURNAL_NAME: Final = "tallystick-accounts.journal"


class AccountJournal:
    """The accounts that may exist without a name in the address book."""

    def __init__(self, path: Path) -> None:
        self._path = path
        text = path.read_text("ascii", "replace") if path.exists() else ""
        lines = (line.partition(",") for line in text.splitlines())
        # A crash can leave a partial line, whose envelope was never sent.
        self._earlier: Final = {
            AccountId(bytes.fromhex(x)): name for name, _, x in lines if _is_id(x)
        }
        self._names = dict(self._earlier)

    def recover(
        self, client: Client, signer: Signer, unit: UnitId, name: str = ""
    ) -> dict[str, AccountId]:
        """Returns the signer's accounts in a unit that killed commands have opened, by name.

        `name` limits the search.
        """
        noted = [account for account, each in self._earlier.items() if name in ("", each)]
        rows = client.accounts.get_many(noted, signer=signer) if noted else []
        own = (x.account for x in rows if x and (x.owner, x.unit) == (signer.principal, unit))
        return {self._earlier[account]: account for account in own}

    def append(self, accounts: Mapping[str, AccountId]) -> None:
        names = {account: name for name, account in accounts.items()}
        self._names |= names
        with self._path.open("a", encoding="ascii") as file:
            file.write(_lines(names))
            file.flush()
            os.fsync(file.fileno())
        sync_directory_if_supported(self._path.parent)

    def discard(self, account: AccountId) -> None:
        """Forgets an account that the ledger has refused to open."""
        del self._names[account]

    def compact(self, saved_names: Container[str]) -> None:
        if left := {x: name for x, name in self._names.items() if name not in saved_names}:
            write_text(self._path, _lines(left))
        else:
            self._path.unlink(missing_ok=True)


@contextmanager
def account_journal(opened: Session) -> Iterator[AccountJournal]:
    """Locks the profile's journal. At the end, removes the names that the address book has saved.

    Raises:
        ConfigurationError: The profile's directory cannot be written.
    """
    path = opened.directory / JOURNAL_NAME
    try:
        with locked(path):
            journal = AccountJournal(path)
            try:
                yield journal
            finally:
                journal.compact(opened.book.before.accounts if opened.book.before else ())
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be written: {error.strerror}.") from error


def _lines(names: Mapping[AccountId, str]) -> str:
    return "".join(f"\n{name},{account.hex()}" for account, name in names.items())


def _is_id(text: str) -> bool:
    return len(text) == 2 * ID_BYTES and not text.strip("0123456789abcdef")
