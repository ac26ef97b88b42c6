"""Tells a provider's own grants, which are discounts, from those of sponsors.

The ledger shows a key only its owner's accounts, and a revoked key none. So each answer is stored
with the sums, and a past month stays the same after its provider has left.
"""

import sqlite3
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial

from tallystick import AccessDenied, AccountId, Client, InvalidArgument, TallystickError
from tallystick.statements.internal import read_payers
from tallystick.statements.reports import Selection
from tallystick_console import limits
from tallystick_console.reports.projection_sync import ProjectionSync


class OwnAccounts:
    def __init__(self, ledger: Client, follower: ProjectionSync) -> None:
        self._ledger = ledger
        self._follower = follower
        self._searched_ns: dict[AccountId, int] = {}

    def find(self, among: Mapping[bytes, Collection[bytes]]) -> dict[bytes | None, set[bytes]]:
        """Returns those of each provider's listed accounts that belong to the provider's owner."""
        return {x: self._of(AccountId(x), each) if each else set() for x, each in among.items()}

    def _of(self, provider: AccountId, accounts: Collection[bytes]) -> set[bytes]:
        known = self._follower.read(lambda projection: projection.known_owners(provider))
        if missing := [AccountId(each) for each in accounts if each not in known]:
            signer = self._follower.signers()[provider]
            # The key may be revoked, or lost in a restore. The next call then asks again.
            with suppress(AccessDenied, InvalidArgument, sqlite3.OperationalError):
                rows = self._ledger.accounts.get_many(missing, signer=signer)
                found: dict[bytes, bool] = {
                    account: row is not None and row.owner == signer.principal
                    for account, row in zip(missing, rows, strict=True)
                }
                known |= found
                self._follower.read(lambda projection: projection.save_owners(provider, found))
        return {each for each in accounts if known.get(each)}

    def run(self) -> None:
        """Looks up new payers while their providers' keys work, even if nobody opens a page."""
        while True:
            time.sleep(limits.OWNERS_EVERY_S)
            for provider in self._follower.signers():
                with suppress(TallystickError, sqlite3.Error):  # the follower reports both
                    self.search(provider)

    def search(self, provider: AccountId) -> None:
        """Looks up the payers of a provider's sales since the last search."""
        state = self._follower.read(lambda projection: projection.followed(provider))
        since_ns = self._searched_ns.get(provider, 0)
        if state is not None and state.resume_ns != since_ns:
            sales = Selection([provider], min(since_ns, state.resume_ns))
            payers = self._follower.read(partial(read_payers, sales=sales), is_export=True)
            self.find(payers.third_parties)
            self._searched_ns[provider] = state.resume_ns
