"""The client for asyncio programs.

    async with AsyncClient(endpoints, genesis, tls=ca, signer=alice) as client:
        receipt = await client.payments.transfer(mine, theirs, 1_500)
        await client.accounts.freeze(mine)

Most methods are in groups, `tallystick.resources`. The class itself sends envelopes and reads their
outcomes.

A client belongs to the event loop in which it is first used. Share one client among all tasks of
that loop: concurrent calls then travel in common messages.
"""

import asyncio
from collections.abc import Iterable
from types import TracebackType
from typing import ClassVar, Self

from tallystick import limits as bounds
from tallystick.base.client_base import ClientCore
from tallystick.base.connection import Connection
from tallystick.base.method_groups import Group, replaced_methods
from tallystick.building.envelopes import Stored
from tallystick.cross_ledger.bridges import Bridges
from tallystick.errors import OutcomeUnknown, TallystickError
from tallystick.keys.keyfile import Signer
from tallystick.old_names import AsyncOldNames
from tallystick.reading.node_status import NodeStatus
from tallystick.reading.reads import EnvelopeInfo, envelope_request
from tallystick.resources.accounts import Accounts
from tallystick.resources.audit_log import Trail
from tallystick.resources.cards import Cards
from tallystick.resources.channels import Channels
from tallystick.resources.claims import Claims
from tallystick.resources.confirmed import Confirmed
from tallystick.resources.disputes import Disputes
from tallystick.resources.grants import Grants
from tallystick.resources.history import History
from tallystick.resources.holds import Holds
from tallystick.resources.keys import Keys
from tallystick.resources.limits import Limits
from tallystick.resources.mandates import Mandates
from tallystick.resources.names import Names
from tallystick.resources.netting import Netting
from tallystick.resources.payments import Payments
from tallystick.resources.price_lists import PriceLists
from tallystick.resources.principals import Principals
from tallystick.resources.proofs import Proofs
from tallystick.resources.proposals import Orders
from tallystick.resources.rows import Rows
from tallystick.resources.rules import Rules
from tallystick.resources.units import Units
from tallystick.resources.zones import Zones
from tallystick.results import Receipt
from tallystick.transport.stream import SubmitStream
from tallystick_ledger.ids import EnvelopeId, PrincipalId, SequenceNumber
from tallystick_ledger.records import Record
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2


class AsyncClient(AsyncOldNames):
    """A client of one ledger."""

    accounts = Group(Accounts)
    principals = Group(Principals)
    keys = Group(Keys)
    names = Group(Names)
    units = Group(Units)
    payments = Group(Payments)
    bridges = Group(Bridges)
    mandates = Group(Mandates)
    holds = Group(Holds)
    cards = Group(Cards)
    price_lists = Group(PriceLists)
    channels = Group(Channels)
    claims = Group(Claims)
    disputes = Group(Disputes)
    netting = Group(Netting)
    grants = Group(Grants)
    limits = Group(Limits)
    zones = Group(Zones)
    history = Group(History)
    proofs = Group(Proofs)
    trail = Group(Trail)
    orders = Group(Orders)
    rules = Group(Rules)
    rows = Group(Rows)
    confirmed = Group(Confirmed)

    _replaced: ClassVar[list[tuple[str, str, str]]] = []

    def __init_subclass__(cls, **more: object) -> None:
        """Finds the methods that a subclass replaces."""
        super().__init_subclass__(**more)
        cls._replaced = replaced_methods(cls)

    def _share(self, connection: Connection) -> Self:
        """Makes the groups call a subclass's own methods."""
        super()._share(connection)
        if type(self).draft is not ClientCore.draft:
            vars(connection)["draft"] = self.draft
            connection.has_other_drafts = True
        if type(self).signer is not ClientCore.signer:
            connection.signers.choose = lambda: self.signer
        if self._replaced:
            # In groups for this alone: the subclass's methods may call those of `client.accounts`.
            self._own = {name: each.make(connection) for name, each in self._groups.items()}
            for group, method, name in self._replaced:
                setattr(self._own[group], method, getattr(self, name))
        return self

    async def __aenter__(self) -> Self:
        """Returns the client itself; connections are made when they are needed."""
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Closes the client."""
        await self.close()

    async def close(self) -> None:
        """Closes all connections.

        First it charges open holds for what was observed, and waits for unfinished charges, at most
        `limits.CLOSE_TIMEOUT_S`. Other unfinished calls raise `OutcomeUnknown` or
        `ConnectionFailed`.
        """
        await self._connection.finisher.close(bounds.CLOSE_TIMEOUT_S)
        await self._connection.submitter.close()
        await self._connection.finisher.close(bounds.CLOSED_TIMEOUT_S)
        await self._connection.pool.close()

    async def send(
        self, record: Record, *, signer: Signer | None = None, deadline_s: float | None = None
    ) -> Receipt:
        """Sends one record of any kind, in an envelope of its own.

        To send several records together, or to get the id of what a record makes, use `draft`.

        Args:
            record: One of `tallystick_ledger.records`.
            signer: Who signs; None for the client's signer.
            deadline_s: When to give up, seconds from now; None for the envelope's life and more.

        Raises:
            RecordRefused: The ledger refused the record; the subclass says why.
            Refused, OutcomeUnknown, ConnectionFailed, AccessDenied, ProtocolError: As `submit`.
        """
        return await self._connection.send(record, signer, deadline_s)

    async def submit(
        self,
        envelope: Stored | bytes,
        *,
        principal: PrincipalId | str | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Sends a sealed envelope, repeatedly if necessary, until its outcome is known.

        Concurrent calls of one client travel in common messages of up to 1 MiB. It is always safe
        to submit the same bytes again, in any process and at any time.

        Args:
            envelope: From `draft.seal()`, or the bytes of one that was stored.
            principal: The principal whose key signed it. Needed for bytes that another client's
                signer signed, to look up a lost answer (with an AUDIT key as read key).
            signer: The same with the key, which may look it up itself.
            deadline_s: When to give up, seconds from now; None for the envelope's life and a
                margin.

        Returns:
            Its receipt, even if records in it were refused: see `Receipt.require_ok`.

        Raises:
            OutcomeUnknown: The envelope may have been ordered or may still be, for example because
                the deadline has passed.
            Refused: It was not executed and will not be, unless the error is also an
                `OutcomeUnknown`; the subclass says why.
            ConnectionFailed: The deadline passed, and no node was reached.
            AccessDenied, ProtocolError: A node refused the call itself.
            InvalidArgument: The bytes are not an envelope of this ledger.
        """
        if principal is not None:
            principal = self._connection.ids.principal(principal)
        stored = self._connection.stored(envelope, principal, signer)
        return await self._connection.submitter.submit(stored, deadline_s)

    async def submit_many(
        self,
        envelopes: Iterable[Stored | bytes],
        *,
        principal: PrincipalId | str | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> list[Receipt | TallystickError]:
        """Sends sealed envelopes, packed into as few messages as they fit in.

        Args:
            envelopes: As for `submit`, any number; read as fast as they are sent.
            principal: The principal whose key signed those given as bytes.
            signer: The same with the key; see `submit`.
            deadline_s: When to give up, seconds from each one's turn.

        Returns:
            What `submit` would return or raise for each, in order. These errors are not raised.

        Raises:
            InvalidArgument: One of them is not an envelope of this ledger; those before it were
                sent.
        """
        if principal is not None:
            principal = self._connection.ids.principal(principal)
        waiting: list[asyncio.Future[Receipt]] = []
        for each in envelopes:
            stored = self._connection.stored(each, principal, signer)
            await self._connection.submitter.room()
            give_up_at = self._connection.submitter.give_up_at(stored, deadline_s)
            waiting.append(self._connection.submitter.enqueue(stored, give_up_at))
        outcomes: list[Receipt | TallystickError] = []
        for outcome in await asyncio.gather(*waiting, return_exceptions=True):
            if not isinstance(outcome, Receipt | TallystickError):
                raise outcome
            outcomes.append(outcome)
        return outcomes

    def stream(self) -> SubmitStream:
        """Returns a stream for bulk: messages of up to 1 MiB, three at a time, answered in order.

        async with client.stream() as stream:
            answer = await stream.send(message)     # a future
            outcome = await answer
        """
        return self._connection.stream()

    async def resolve(
        self,
        envelope: OutcomeUnknown | Stored | EnvelopeId | str,
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> EnvelopeInfo:
        """Finds out the outcome of an envelope after an `OutcomeUnknown`.

        Args:
            envelope: The error, the stored envelope, or the id of one that this client's signer
                signed.
            signer: Whose key signs the request; None for one of that principal.
            deadline_s: When to give up, seconds from now.

        Returns:
            FOUND: it was ordered, see its receipt. NOT_YET: ask again after `valid_until_ns`.
            NEVER: it changed nothing and never will, so it is safe to pay again; two nodes must
            confirm this, unless the client knows only one.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: No node answered the question.
        """
        if not isinstance(envelope, OutcomeUnknown | Stored):
            return await self.get_envelope(envelope, signer=signer, deadline_s=deadline_s)
        return await self._connection.witnesses.find(
            envelope_request(envelope.envelope_id, envelope.principal),
            self._connection.signers.key_to_read(signer, envelope.principal),
            self._connection.within_s(deadline_s),
            envelope.valid_until_ns,
        )

    async def get_envelope(
        self,
        by: EnvelopeId | SequenceNumber | str,
        *,
        principal: PrincipalId | str | None = None,
        stale: bool = False,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> EnvelopeInfo:
        """Reads an envelope with its results and effects. For keys of its signer's principal.

        Args:
            by: Its id, or the sequence number of any record in it.
            principal: With an id: the principal whose key signed it; None for the reader's own.
            stale: Accept the answer of one node, which may be out of date.
            signer: Whose key signs the request; None for one of that principal.
            deadline_s: When to give up, seconds from now.

        Returns:
            For the sequence number of somebody else's record, NOT_YET.

        Raises:
            AccessDenied: The id belongs to somebody else's envelope.
            ConnectionFailed, AccessDenied, ProtocolError: No node answered the question.
        """
        if principal is not None:
            principal = self._connection.ids.principal(principal)
        if isinstance(by, str):
            by = self._connection.ids.plain(EnvelopeId, by)
        if principal is None and not isinstance(by, int):
            reads = (
                signer.principal
                if isinstance(signer, Signer)
                else self._connection.signers.read_principal
            )
            principal = reads or self.principal
        request = envelope_request(by, principal)
        request.options.stale = stale
        key = self._connection.signers.key_to_read(signer, principal)
        return await self._connection.witnesses.find(
            request, key, self._connection.within_s(deadline_s)
        )

    async def status(
        self,
        endpoint: str | None = None,
        *,
        with_state_digest: bool = False,
        linearizable: bool = False,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> NodeStatus:
        """Returns the status of a node.

        Args:
            endpoint: The node to ask; None for the presumed leader.
            with_state_digest: Also return a hash of the node's whole state; needs a key.
            linearizable: Make the node confirm with a quorum that it is up to date.
            signer: Whose key asks for the digest, any that is registered; None for the client's.
            deadline_s: When to give up, seconds from now.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The node did not answer.
        """
        request = ledger_pb2.GetStatusRequest(
            with_state_digest=with_state_digest, linearizable=linearizable
        )
        key = self._connection.signers.key_to_read(signer) if with_state_digest else None
        status = await self._connection.reader.status(
            request, key, self._connection.within_s(deadline_s), endpoint
        )
        if endpoint is None:
            await self._connection.witnesses.note_time(status.log_time_ns)
        return status
