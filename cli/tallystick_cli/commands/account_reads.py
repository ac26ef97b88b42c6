"""Reads the accounts of the address book for `account list`, each with its owner's key.

A key reads only its principal's accounts, so every owner takes one request. An account named
OWNER.UNIT is first asked of that owner alone.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice, starmap
from typing import Final

from tallystick.base.blocking_calls import run
from tallystick.errors import AccessDenied
from tallystick.keys.keyfile import Signer
from tallystick.resources.accounts import Accounts
from tallystick_cli.support.progress import tracking
from tallystick_cli.support.session import Session, local_signers, owner_in
from tallystick_ledger.ids import AccountId, PrincipalId
from tallystick_ledger.state_rows import AccountRow

_MAX_KEYS_AT_ONCE: Final = 64


def read_accounts(opened: Session, names: Sequence[str]) -> list[AccountRow | None]:
    """Fetches the named accounts. The entry is None for an account that no local key can read."""
    book, reads = opened.book, _Reads(opened)
    ids = [book.accounts[name].id for name in names]
    # The profile's own key may be an auditor's.
    reads.ask_for_all(islice(local_signers(opened), 1), ids)
    owned = defaultdict[PrincipalId | None, list[AccountId]](list)
    for name, account in zip(names, ids, strict=True):
        if account not in reads.rows:
            owned[book.principals.get(owner_in(name))].append(account)
    if owned.keys() - {None}:
        owners = (x for x in local_signers(opened) if x.principal in owned)
        with tracking("reading the accounts") as track:
            for batch in _batches(track(owners, len(owned))):
                reads.ask([(signer, owned[signer.principal]) for signer in batch])
    reads.ask_for_all(local_signers(opened), ids)
    return [reads.rows.get(each) for each in ids]


def _batches(signers: Iterator[Signer]) -> Iterator[list[Signer]]:
    """Yields ever more keys at a time, because one of the first often reads all that is left."""
    count = 1
    while batch := [*islice(signers, count)]:
        yield batch
        count = min(2 * count, _MAX_KEYS_AT_ONCE)


class _Reads:
    """Collects the rows that concurrent reads return."""

    def __init__(self, opened: Session) -> None:
        self._accounts = Accounts(opened.client._connection)  # noqa: SLF001 - to read concurrently
        self.rows: dict[AccountId, AccountRow] = {}

    def ask_for_all(self, signers: Iterator[Signer], accounts: Sequence[AccountId]) -> None:
        """Tries keys until all of the accounts have been read."""
        batches = _batches(signers)
        while (accounts := self._unread(accounts)) and (batch := next(batches, None)):
            self.ask([(signer, accounts) for signer in batch])

    def ask(self, requests: Sequence[tuple[Signer, Sequence[AccountId]]]) -> None:
        async def read_all() -> None:
            await asyncio.gather(*starmap(self._read, requests))

        run(read_all())

    def _unread(self, accounts: Sequence[AccountId]) -> list[AccountId]:
        return [each for each in accounts if each not in self.rows]

    async def _read(self, signer: Signer, accounts: Sequence[AccountId]) -> None:
        if unread := self._unread(accounts):
            with suppress(AccessDenied):  # another key of the principal may be allowed to read
                found = await self._accounts.get_many(unread, signer=signer)
                self.rows |= {row.account: row for row in found if row}
