"""The ledgers whose receipts `tallystick verify` accepts.

A ledger is trusted if it is given with `--genesis`, is the profile's, or hosts a payee in the
address book. A remote ledger's nodes can sign anything about any account ID, so its receipts show
only the names introduced on that ledger, never those of your own accounts.
"""

import os
from collections.abc import Sequence
from pathlib import Path

from tallystick.cross_ledger.address_book import PROBABLY_FORGED, RemoteAddressBook, known_histories
from tallystick.errors import ConfigurationError
from tallystick.profile import find_profile, load_profile
from tallystick_cli.support.address_book import (
    FILE_NAME,
    AccountEntry,
    AddressBook,
    UnitEntry,
    load_book,
)
from tallystick_cli.support.genesis_file import read_genesis
from tallystick_cli.support.membership_file_matching import longest_history
from tallystick_cli.support.output import CommandFailed
from tallystick_cli.support.record_descriptions import Names
from tallystick_ledger.config.settings import misspelt_variable
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.proofs.checkpoints import origin_of
from tallystick_ledger.records import Destination


class TrustedLedgers:
    """The ledgers trusted through `--genesis` (`given`), the profile or the address book."""

    def __init__(self, genesis: Sequence[Path], profile: Path | None) -> None:
        """Loads the given genesis files and those that are known through the profile.

        Raises:
            ConfigurationError: A file is invalid, or no ledger is known.
        """
        found = find_profile(profile)
        self.directory = Path() if found is None else found.parent
        self.given = [read_genesis(path) for path in genesis]
        self._introduced = known_histories(self.directory)
        try:
            self._own = load_profile(profile).read_genesis()
        except ConfigurationError as error:
            if not self.given and found is None and not misspelt_variable(os.environ):
                advice = "Pass the ledger's genesis file with --genesis. That needs no profile."
                raise ConfigurationError(error.message, advice=advice) from error
            if not self.given:
                raise
            self._own = None  # with --genesis, the command needs no profile
        if not (self.given or self._own or self._introduced):
            raise ConfigurationError(
                "The profile has no genesis file.", advice="Pass one with --genesis."
            )

    def match_geneses(self, origins: Sequence[tuple[Path, str]]) -> list[Genesis]:
        """Returns the trusted genesis of each receipt's ledger, identified by the receipt's origin
        string.

        Raises:
            CommandFailed: A receipt's ledger is unknown, or no receipt matches `--genesis`.
        """
        known = {origin_of(each): each for each in self.given}
        if not known or any(origin in known for _, origin in origins):
            known = {origin_of(each): each for each in self._all()}
        for file, origin in origins:
            if origin not in known:
                raise CommandFailed(
                    f"{file} is a receipt of an unknown ledger: {origin}, "
                    f"not {' or '.join(known)}.",
                    advice="Pass that ledger's genesis file with --genesis, or add a payee on it "
                    "to the address book: tallystick introduce FILE.",
                )
        return [known[origin] for _, origin in origins]

    def knows_other_than(self, genesis: Genesis) -> bool:
        return any(each != genesis for each in self._all())

    def _all(self) -> list[Genesis]:
        introduced = (each.genesis for each in self._introduced.values())
        return [each for each in (*self.given, self._own, *introduced) if each is not None]

    def require_one(self, destination: Destination) -> None:
        """Raises `CommandFailed` if a destination matches more than one known ledger.

        A destination holds only the first four bytes of a ledger ID.
        """
        fitting = {origin_of(each) for each in self._all() if destination.is_on(each.ledger_id)}
        if len(fitting) > 1:
            raise CommandFailed(
                "The payment's destination ledger is ambiguous: it could be "
                f"{' or '.join(sorted(fitting))}.",
                advice=PROBABLY_FORGED,
            )

    def history(
        self, genesis: Genesis, among: Sequence[Genesis], members: Sequence[Path] | None
    ) -> History:
        """Returns the longest known membership history of a ledger."""
        found = [longest_history(genesis, among, members, self.directory)]
        found += [each for each in self._introduced.values() if each.genesis == genesis]
        return max(found, key=lambda history: len(history.steps))

    def name(self, genesis: Genesis) -> str:
        """Returns a remote ledger's name in the address book, or "" for any other ledger."""
        named = (name for name, each in self._introduced.items() if each.genesis == genesis)
        return "" if genesis == self._own else next(named, "")

    def names(self, genesis: Genesis) -> Names:
        known = RemoteAddressBook(self.directory)
        if not self.name(genesis) and self._own in (None, genesis):
            agents = known.relayers().items()
            more = {each.account: agent for agent, each in agents if each.genesis == genesis}
            return Names(load_book(self.directory), have_ids=True, more=more)
        book = AddressBook(self.directory / FILE_NAME)
        for payee, each in known.payees().items():
            if each.genesis != genesis:
                continue
            unit = book.units.setdefault(each.symbol, UnitEntry(each.unit, each.exponent))
            is_its = unit == UnitEntry(each.unit, each.exponent)
            book.accounts[payee] = AccountEntry(each.account, each.symbol if is_its else "")
        return Names(book, have_ids=True)
