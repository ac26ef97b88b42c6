"""The relayer's connections to its ledgers."""

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from tallystick import (
    AccountId,
    AsyncClient,
    ConfigurationError,
    Cursor,
    Draft,
    HistoryFilter,
    HistoryRecord,
    LedgerRestored,
    ProtocolError,
    Receipt,
    Record,
    Signer,
    TallystickError,
    read_key_file,
)
from tallystick.environment import MACHINE
from tallystick.keys.keyfile import is_key_file
from tallystick.profile import find_key, find_profile
from tallystick.reading.change_pages import ChangeQuery
from tallystick.texts.address_book import load_book
from tallystick.texts.escaping import escape_logs
from tallystick_bridge import limits
from tallystick_bridge.settings import Settings

LOG: Final = logging.getLogger("tallystick.bridge")
escape_logs("tallystick", LOG.name)


class Ledger:
    """The relayer's client, keys and address book for one ledger.

    `name` is from the settings. `client` signs with the key that captures and releases holds, and
    `spender` pays payees. `book` is the one next to the ledger's profile.
    """

    def __init__(self, settings: Settings, name: str) -> None:
        """Loads the profile and keys of the ledger called `name` in the settings.

        Raises:
            ConfigurationError: The profile or a key is missing or invalid.
        """
        own = settings.ledgers[name]
        profile = settings.path(own.profile)

        def key_file(key: str) -> Path:
            path = settings.path(key)
            return path if is_key_file(path) else find_key(key, profile)

        self.name = name
        self.client = AsyncClient.from_profile(
            profile, key=key_file(own.key), read_deadline_s=limits.LEDGER_DEADLINE_S
        )
        if self.client.genesis is None:
            raise ConfigurationError(
                f"The profile {profile} has no genesis, which is required for receipts."
            )
        self.genesis = self.client.genesis
        self.spender = self.client.signer
        if own.spend_key is not None:
            self.spender = read_key_file(key_file(own.spend_key)).signer(self.client.principal)
        self.book = load_book((find_profile(profile) or profile).parent)

    async def send(
        self, records: Sequence[Record], *, decided_ns: int, signer: Signer | None = None
    ) -> Receipt:
        """Submits records in an envelope whose lifetime starts at `decided_ns`, when the caller
        began deciding to send them.

        Args:
            records: One or more records, which succeed or fail independently.
            decided_ns: When the caller started reading the data behind its decision. The envelope
                expires soon after, even if this process was paused in between.
            signer: Defaults to the client's signer.
        """
        life_s = min(limits.ENVELOPE_LIFE_S, self.genesis.max_lifetime_ns / limits.NS_PER_S)
        back_ns = int(limits.DATED_BACK_S * life_s / limits.ENVELOPE_LIFE_S * limits.NS_PER_S)
        dated = replace(MACHINE, now_ns=lambda: decided_ns - back_ns)
        draft = Draft(self.client.ledger_id, signer or self.client.signer, life_s, dated)
        for record in records:
            draft.add(record)
        return await self.client.submit(draft.seal(), deadline_s=limits.LEDGER_DEADLINE_S)

    async def follow(
        self, account: AccountId, wanted: HistoryFilter, cursor: Cursor
    ) -> AsyncIterator[HistoryRecord]:
        """Streams an account's history after a cursor, retrying after failures.

        The stream ends after a restore, and the caller must then start over.
        """
        query = ChangeQuery((account,), wanted, False, self.client.signer.key)
        changes = self.client._connection.changes  # noqa: SLF001 - records, with their cursors
        while True:
            async with retrying(f"The history of {self.name}"):
                pages = changes.follow(query, cursor, limits.LEDGER_DEADLINE_S)
                try:
                    async with aclosing(pages):
                        async for page in pages:
                            if page.cursor.epoch != cursor.epoch:
                                return
                            cursor = page.cursor
                            for _, entry in page.entries:
                                yield entry
                except (LedgerRestored, ProtocolError) as error:
                    LOG.warning("Reading %s again: %s", self.name, error.details)
                    await asyncio.sleep(limits.RETRY_FIRST_S)
                    return

    def time_of(self, at_ns: int, other: "Ledger") -> int:
        """Returns a time on this ledger's clock that is certain to come before `at_ns` on the clock
        of the ledger `other`.
        """
        behind_ns = min(0, self.client.now_ns() - other.client.now_ns())
        return max(0, at_ns + behind_ns - limits.CLOCKS_DIFFER_S * limits.NS_PER_S)


def decoded_record(entry: HistoryRecord) -> object:
    """Returns an entry's decoded record, or None if it is malformed.

    Any of the relayer's keys can put a malformed record in the log.
    """
    try:
        return entry.record
    except ValueError:
        return None


@asynccontextmanager
async def retrying(what: str = "") -> AsyncIterator[None]:
    """Logs and suppresses an error, then sleeps so that the caller's loop can retry.

    Args:
        what: A description of the work for the warning. If empty, SDK errors are not logged.

    Raises:
        ConfigurationError: Re-raised, because a retry cannot fix it.
    """
    try:
        yield
    except ConfigurationError:
        raise
    except TallystickError as error:
        if what:
            LOG.warning("%s will be retried: %s: %s", what, error.code, error.details)
        await asyncio.sleep(
            limits.UNREACHABLE_RETRY_S if error.retryable else limits.POSITION_EVERY_S
        )
    except Exception:  # one bad response must not stop the other routes and holds
        LOG.exception("%s failed and will be retried.", what or "A request")
        await asyncio.sleep(limits.POSITION_EVERY_S)
