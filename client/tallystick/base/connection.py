"""What all methods of a client share: nodes, signers, the address book, and sending."""

import asyncio
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

from google.protobuf.message import Message

from tallystick import limits
from tallystick.base.refusal_details import explain
from tallystick.building.draft import Draft, Encodable, unsigned_alone
from tallystick.building.envelopes import Stored
from tallystick.environment import Environment
from tallystick.errors import ConfigurationError, InvalidArgument, TooLate
from tallystick.keys.keyfile import Signer
from tallystick.keys.signers import Signers
from tallystick.reading.card_cache import CardCache
from tallystick.reading.confirmation import Confirmer
from tallystick.reading.membership import MembershipTracker
from tallystick.reading.reads import Reader
from tallystick.reading.spending_limits import SpendingLimits
from tallystick.results import Created, Receipt
from tallystick.texts.named_ids import NamedIds, Party
from tallystick.transport import forks, gevent_threads
from tallystick.transport.background_tasks import BackgroundTasks
from tallystick.transport.nodes import Answer, NodePool, ReadMethod
from tallystick.transport.retry import TimeLeft
from tallystick.transport.stream import SubmitStream
from tallystick.transport.submitter import Submitter
from tallystick_ledger.encoding.envelope import HEADER
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import LedgerId, PrincipalId, TimestampNs
from tallystick_ledger.limits import MAX_RECORDS
from tallystick_ledger.records import Record
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2

_NS_PER_S = 1_000_000_000
_NO_DEADLINE = TimeLeft(None)
# For a draft that only explains a refusal: it takes none of the program's random bytes.
_NO_CHANCE = Environment(random_bytes=lambda count: b"\x01" * count)
_Id = TypeVar("_Id", bound=bytes)
_Made = TypeVar("_Made")


class Connection:
    """One client's pool of connections, queue of envelopes, and signers.

    Attributes:
        ledger_id: The ledger's id, 32 bytes.
        genesis: The ledger's genesis, where the client was given it.
        signers: Who signs.
        pool: The nodes.
        ids: Reads ids as texts, and the names of the address book.
        environment: Clock and randomness.
        ledger_time: Like `environment`, but with the ledger's time.
        valid_for_s: How long an envelope can be ordered after it was made.
        attempt_timeout_s: After this long without an answer another node is asked.
        read_deadline_s: After this long a read fails.
        kept_cards: Rate cards that were read.
        finisher: Finishes charges after their callers were cancelled.
        members: Who the nodes are and were.
        has_other_drafts: Whether a subclass of the client has replaced `draft`.
    """

    def __init__(
        self,
        ledger_id: LedgerId,
        genesis: Genesis | None,
        signers: Signers,
        pool: NodePool,
        ids: NamedIds,
        environment: Environment,
        *,
        valid_for_s: float,
        attempt_timeout_s: float,
        read_deadline_s: float,
        members: Path | None = None,
    ) -> None:
        """Opens nothing yet; see `ClientCore`."""
        self.ledger_id = ledger_id
        self.genesis = genesis
        self.signers = signers
        self.pool = pool
        self.ids = ids
        self.environment = environment
        self.ledger_time = replace(environment, now_ns=self._ledger_now_ns)
        self.valid_for_s = valid_for_s
        self.attempt_timeout_s = attempt_timeout_s
        self.read_deadline_s = read_deadline_s
        self.kept_cards = CardCache()
        self.has_other_drafts = False
        self.finisher = BackgroundTasks()
        self.members = MembershipTracker(genesis, pool, environment, members)
        self._questions = Reader(pool, ledger_id, environment, attempt_timeout_s)
        self._witnesses = Confirmer(
            pool, self._questions, signers, environment.now_ns, attempt_timeout_s
        )
        self._queue = self._new_queue()
        self._loop: asyncio.AbstractEventLoop | None = None  # of connections and queue
        self._process_id = 0

    @property
    def reader(self) -> Reader:
        """Asks nodes, in the running event loop."""
        self._enter_loop()
        self.members.look(self.finisher)
        return self._questions

    @property
    def witnesses(self) -> Confirmer:
        """Asks several nodes, in the running event loop."""
        self._enter_loop()
        return self._witnesses

    @property
    def submitter(self) -> Submitter:
        """Sends envelopes, in the running event loop."""
        self._enter_loop()
        self.members.look(self.finisher)
        return self._queue

    def stream(self) -> SubmitStream:
        """Makes a stream in the running event loop; see `AsyncClient.stream`."""
        self._enter_loop()
        return SubmitStream(
            self.pool, self.ledger_time, self.attempt_timeout_s, self._witnesses.judge
        )

    def _enter_loop(self) -> None:
        """Moves to the running event loop, if the last one has ended or was a parent process's.

        Raises:
            ConfigurationError: The last one still runs, or gRPC cannot run here.
        """
        loop = forks.running_loop()
        if loop is None or loop is self._loop:
            return
        forks.require_grpc()
        gevent_threads.start_grpc()
        if self._loop is not None:
            if self._loop.is_running() and self._process_id == os.getpid():
                raise ConfigurationError(
                    "The client belongs to another event loop, which still runs.",
                    advice="Make a client for each event loop, or use Client from threads.",
                )
            self.pool.let_go()
            self.finisher.forget()
            if not self._queue.is_closed:
                self._queue = self._new_queue()
        self._loop, self._process_id = loop, os.getpid()

    def _new_queue(self) -> Submitter:
        return Submitter(self.pool, self._witnesses.judge, self.ledger_time, self.attempt_timeout_s)

    def _ledger_now_ns(self) -> int:
        """Returns this machine's time, or the ledger's if most nodes report that it is ahead."""
        now_ns, agreed_ns = self.environment.now_ns(), self._witnesses.time_ns
        return agreed_ns if now_ns < agreed_ns < now_ns + limits.MAX_AHEAD_NS else now_ns

    def time_in(self, seconds: float) -> TimestampNs:
        """Returns the ledger's time in so many seconds, in nanoseconds since 1970."""
        return TimestampNs(self._ledger_now_ns() + int(seconds * _NS_PER_S))

    def within_s(self, deadline_s: float | None) -> float:
        """Returns the deadline of a read, in seconds from now."""
        return self.read_deadline_s if deadline_s is None else deadline_s

    def asking(
        self,
        signer: Signer | SigningKey | None,
        deadline_s: float | None,
        principal: PrincipalId | None = None,
    ) -> tuple[SigningKey, float]:
        """Returns the key that signs a read, and the deadline in seconds from now.

        Raises:
            ConfigurationError: There is no key.
        """
        return self.signers.key_to_read(signer, principal), self.within_s(deadline_s)

    async def ask(
        self,
        method: ReadMethod[Answer],
        request: Message,
        signer: Signer | SigningKey | None,
        deadline_s: float | None,
        principal: PrincipalId | None = None,
    ) -> Answer:
        """Sends a request that `asking` signs to one node after another until one answers."""
        return await self.reader.ask(method, request, *self.asking(signer, deadline_s, principal))

    def whose(self, principal: Party | None, signer: Signer | SigningKey | None) -> PrincipalId:
        """Returns the principal whose objects are listed: the signer's, unless another is named.

        Raises:
            ConfigurationError: No principal is named, and there is no signer.
            InvalidArgument: The address book does not know the name.
        """
        if principal is not None:
            return self.ids.principal(principal)
        return signer.principal if isinstance(signer, Signer) else self.signers.default.principal

    async def bounds(
        self,
        principal: Party | None,
        options: ledger_pb2.ReadOptions,
        signer: Signer | SigningKey | None,
        deadline_s: float | None,
    ) -> SpendingLimits:
        """Reads a principal's limits and its pending recovery.

        Raises:
            ConfigurationError: No principal is named, and that of the key is not known.
        """
        if principal is None:
            whose = self.signers.principal_to_read(signer)
        else:
            whose = self.ids.principal(principal)
        request = ledger_pb2.GetLimitsRequest(principal=whose, options=options)
        return await self.reader.limits(request, *self.asking(signer, deadline_s))

    def draft(
        self, signer: Signer | SigningKey | None = None, valid_for_s: float | None = None
    ) -> Draft:
        """Starts an envelope of several records; see `ClientCore.draft`."""
        return Draft(
            self.ledger_id,
            self.signers.get(signer),
            self.valid_for_s if valid_for_s is None else valid_for_s,
            self.ledger_time,
        )

    def stored(
        self,
        envelope: Stored | bytes,
        principal: PrincipalId | None,
        signer: Signer | None = None,
    ) -> Stored:
        """Returns an envelope given in either form, with its signer's principal if that is known.

        Raises:
            InvalidArgument: It is not an envelope of this ledger.
        """
        if signer is not None:
            principal = self.signers.get(signer).principal
        if isinstance(envelope, Stored):
            return envelope
        stored = Stored.from_bytes(envelope)
        if stored.envelope[HEADER.slice_of("ledger_id")] != self.ledger_id:
            raise InvalidArgument("The envelope is for another ledger.")
        whose = principal or self.signers.principal_of(stored.signer)
        return stored if whose is None else Stored.from_bytes(envelope, whose)

    async def send(
        self, record: Encodable, signer: Signer | None, deadline_s: float | None
    ) -> Receipt:
        """Sends one record in an envelope of its own; like `make`, but faster."""
        if self.has_other_drafts:
            return (await self.make(lambda draft: draft.add(record), signer, deadline_s))[1]
        who = self.signers.get(signer)
        unsigned = unsigned_alone(record, self.ledger_id, who, self.valid_for_s, self.ledger_time)
        if deadline_s is None:
            # Wait until the envelope expires. It is new, so its whole lifetime is left.
            time, deadline_s = _NO_DEADLINE, self.valid_for_s + limits.DECISION_MARGIN_S
        else:
            time = TimeLeft(deadline_s)
        try:
            receipt = await self.submitter.begin(unsigned, deadline_s)
        except TooLate:
            if time.is_over or not self._is_behind(unsigned.valid_until_ns):
                raise
        else:
            if not receipt.result_bytes and not self._witnesses.is_news(receipt.timestamp_ns):
                return receipt
            alike = Draft(self.ledger_id, who, 0.0, _NO_CHANCE)
            alike.add(record)
            return await self._checked(receipt, alike)
        return (await self.make(lambda draft: draft.add(record), signer, time.left_s))[1]

    async def create(
        self,
        kind: Callable[[bytes], _Id],
        record: Record,
        signer: Signer | None,
        deadline_s: float | None,
    ) -> Created[_Id]:
        """Sends one record that creates an object; also returns the object's id."""
        made, receipt = await self.make(
            lambda draft: draft.add_creating(record), signer, deadline_s
        )
        return Created(kind(made), receipt)

    async def make(
        self,
        fill: Callable[[Draft], _Made],
        signer: Signer | None,
        deadline_s: float | None,
        *,
        atomic: bool = False,
        valid_for_s: float | None = None,
    ) -> tuple[_Made, Receipt]:
        """Sends an envelope, and raises an error if any record in it was refused.

        If this machine's clock is behind the ledger's time, the envelope can be too late. Once
        several nodes confirm that it will never be ordered, this sends another one by that time.

        Args:
            fill: Adds the records to a draft; may be called twice, with different drafts.
            signer: Who signs.
            deadline_s: When to give up, both together.
            atomic: Whether all records take effect or none.
            valid_for_s: How long it can be ordered; None for the client's default.

        Returns:
            What `fill` did, and the receipt.
        """
        draft, time = self.draft(signer, valid_for_s), TimeLeft(deadline_s)
        made = fill(draft)
        try:
            return made, await self.send_draft(draft, deadline_s, atomic=atomic)
        except TooLate:
            if time.is_over or not self._is_behind(draft.valid_until_ns):
                raise
        draft = self.draft(signer, valid_for_s)
        made = fill(draft)
        return made, await self.send_draft(draft, time.left_s, atomic=atomic)

    def _is_behind(self, valid_until_ns: int) -> bool:
        """Whether an envelope expired by the ledger's time, but not by this machine's clock."""
        return self.environment.now_ns() <= valid_until_ns < self._ledger_now_ns()

    async def send_draft(
        self, draft: Draft, deadline_s: float | None, *, atomic: bool = False
    ) -> Receipt:
        """Sends an envelope, and raises an error if any record in it was refused."""
        receipt = await self.submitter.begin(draft.unsigned(atomic=atomic), deadline_s)
        return await self._checked(receipt, draft)

    async def _checked(self, receipt: Receipt, draft: Draft) -> Receipt:
        """Learns the ledger's time from a receipt, and raises an error for a refused record."""
        if self._witnesses.is_news(receipt.timestamp_ns):
            await self._witnesses.note_time(receipt.timestamp_ns)
        error = receipt.error() if receipt.result_bytes else None
        if error is not None:
            raise explain(error, draft, self.ids, self.kept_cards)
        return receipt

    async def send_many(
        self,
        count: int,
        fill: Callable[[Draft, slice], None],
        signer: Signer | None,
        deadline_s: float | None,
        *,
        atomic: bool = False,
    ) -> list[Receipt]:
        """Sends records in envelopes of up to 8,190 that travel at the same time.

        Args:
            count: The number of records.
            fill: Adds the records of a slice to a draft; called when the queue has room.
            signer: Who signs.
            deadline_s: When to give up.
            atomic: Whether each envelope is.

        Returns:
            One receipt for each envelope, even if records in it were refused.
        """
        waiting: list[asyncio.Future[Receipt]] = []

        def send(start: int, within_s: float | None) -> TimestampNs:
            draft = self.draft(signer)
            fill(draft, slice(start, start + MAX_RECORDS))
            stored = draft.unsigned(atomic=atomic)
            give_up_at = self.submitter.give_up_at(stored, within_s)
            waiting.append(self.submitter.enqueue(stored, give_up_at))
            return draft.valid_until_ns

        async def receipt(
            index: int, start: int, valid_until_ns: TimestampNs, time: TimeLeft
        ) -> Receipt:
            try:
                return await waiting[index]
            except TooLate:
                if time.is_over or not self._is_behind(valid_until_ns):
                    raise
            send(start, time.left_s)  # as `make` does
            return await waiting[-1]

        try:
            sent = []
            for start in range(0, count, MAX_RECORDS):
                await self.submitter.room()
                sent.append((start, send(start, deadline_s), TimeLeft(deadline_s)))
            return await asyncio.gather(*(receipt(i, *each) for i, each in enumerate(sent)))
        except BaseException:
            for each in waiting:
                each.cancel()
            raise
