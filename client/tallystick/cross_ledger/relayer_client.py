"""Fetches offers and receipts from relayers over HTTP.

Only signed data is trusted. The relayer signs its offers, and the other ledger's nodes sign
receipts and membership changes. Concurrent payments share one request for offers, and the response
is cached briefly.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.cross_ledger import http_client
from tallystick.cross_ledger.address_book import RemoteAddressBook
from tallystick.cross_ledger.http_client import BadResponseError
from tallystick.cross_ledger.introductions import Introduction
from tallystick.cross_ledger.route_offers import RouteOffer, read_offers
from tallystick.errors import InvalidArgument
from tallystick.texts.escaping import for_terminal
from tallystick.transport.retry import request_backoff
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.governance.members_file import History, MembersFile
from tallystick_ledger.ids import HoldId
from tallystick_ledger.proofs.receipts import SignedReceipt

_SHOWN_CHARACTERS: Final = 200


@dataclass(frozen=True, slots=True)
class _CachedOffers:
    """A relayer's cached offers, or the reason that it gave none. Times use the event loop's
    clock.
    """

    offers: list[RouteOffer] | str
    at_s: float
    kept_s: float


class RelayerClient:
    """Fetches and verifies relayers' offers and receipts, and caches the offers."""

    def __init__(self, connection: Connection, known: RemoteAddressBook) -> None:
        self._connection = connection
        self._known = known
        self._clock_s = asyncio.get_running_loop().time
        self._cache: dict[tuple[str, bytes], _CachedOffers] = {}
        self._asking: dict[tuple[str, bytes], asyncio.Task[_CachedOffers]] = {}
        self._turns: dict[str, asyncio.Semaphore] = {}

    async def offers(self, agent: Introduction, since_s: float | None) -> list[RouteOffer] | str:
        """Returns a relayer's offers, or the reason they could not be fetched.

        `since_s` is the event loop time of the oldest acceptable response, or None for any recent
        one.
        """
        key = agent.url, agent.key
        cached = self._cache.get(key)
        if cached and cached.at_s >= (
            self._clock_s() - cached.kept_s if since_s is None else since_s
        ):
            return cached.offers
        if key not in self._asking:
            self._asking[key] = self._connection.background_tasks.spawn(self._fetch_offers(agent))
            self._asking[key].add_done_callback(lambda _: self._asking.pop(key))
        return (await asyncio.shield(self._asking[key])).offers

    def forget_offers(self) -> None:
        """Clears the cached offers, but keeps the cached errors of relayers that gave no offers."""
        self._cache = {key: each for key, each in self._cache.items() if not _has_offers(each)}

    async def _fetch_offers(self, agent: Introduction) -> _CachedOffers:
        url, began_s = f"{agent.url}/offers/{agent.ledger_id.hex()}", self._clock_s()
        offers: list[RouteOffer] | str
        try:
            text = await http_client.get(url, limits.MAX_OFFERS_BYTES, limits.OFFERS_TIMEOUT_S)
            offers = read_offers(text, agent.key)
        except BadResponseError as error:
            offers = str(error)
        except InvalidArgument as error:
            offers = f"sent invalid offers ({_describe_error(error.__cause__ or error.details)})"
        # An unresponsive relayer must not delay every payment that uses another one.
        is_silent = isinstance(offers, str) and self._clock_s() - began_s > limits.OFFERS_KEPT_S / 2
        cached = _CachedOffers(
            offers, self._clock_s(), limits.SILENT_AGENT_S if is_silent else limits.OFFERS_KEPT_S
        )
        self._cache[agent.url, agent.key] = cached
        return cached

    async def receipt(
        self, agent: Introduction, payee: Introduction, sequence: int, hold: HoldId
    ) -> SignedReceipt:
        """Fetches and verifies the receipt of the transfer on the payee's ledger.

        A majority of that ledger's nodes must have signed it. The caller checks its content.

        Raises:
            BadResponseError: The relayer provided no valid receipt.
        """
        ledger, history = payee.ledger_id.hex(), self._known.history(payee)
        path = f"receipts/{ledger}/{sequence}/{hold.hex()}"
        try:
            receipt = SignedReceipt.parse(await self._get(agent, path, limits.MAX_RECEIPT_BYTES))
            try:
                _verify(receipt, history)
            except LedgerError:
                _verify(receipt, await self._fetch_newer_history(agent, history))
        except LedgerError as error:
            raise BadResponseError(f"sent an invalid receipt ({_describe_error(error)})") from error
        return receipt

    async def _fetch_newer_history(self, agent: Introduction, history: History) -> History:
        """Fetches a newer membership history from the relayer, or returns `history`."""
        path = f"members/{history.genesis.ledger_id.hex()}"
        try:
            file = MembersFile.parse(await self._get(agent, path, limits.MAX_INTRODUCTION_BYTES))
            newer = file.verify(history.genesis)
        except (BadResponseError, LedgerError):
            return history
        if not newer.continues(history):
            return history
        self._known.save_history(file, newer)
        return newer

    async def _get(self, agent: Introduction, path: str, max_bytes: int) -> str:
        """Fetches a path from a relayer, retrying temporary failures with backoff."""
        turns = self._turns.setdefault(agent.url, asyncio.Semaphore(limits.RECEIPTS_AT_ONCE))
        backoff = request_backoff(self._connection.environment.jitter)
        async with turns:
            until_s = self._clock_s() + limits.RECEIPT_TIMEOUT_S
            while True:
                try:
                    return await http_client.get(
                        f"{agent.url}/{path}", max_bytes, limits.RECEIPT_TIMEOUT_S
                    )
                except BadResponseError as error:
                    if not error.may_pass or self._clock_s() >= until_s:
                        raise
                await asyncio.sleep(backoff.next_delay_s())


def _has_offers(cached: _CachedOffers) -> bool:
    return not isinstance(cached.offers, str)


def _verify(receipt: SignedReceipt, history: History) -> None:
    endorsement = history.verify(receipt)
    endorsement.require_quorum(history.at(endorsement.checkpoint.size).majority)


def _describe_error(cause: object) -> str:
    return for_terminal(str(cause)[:_SHOWN_CHARACTERS])
