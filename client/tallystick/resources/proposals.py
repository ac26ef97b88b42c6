"""`client.orders`: changes of the ledger itself that wait for more operators to sign.

for order in await client.orders():
    await client.orders.sign(order)

Among these are new operators, AUDIT, REGISTER and OPERATE keys, and time zones. They take effect
once a quorum of the operators has signed the same bytes. See docs/operations/deploy.md.

An operator must sign what was shown, but a node could show another record under the same number. So
this client asks several nodes for the list, and refuses to sign an order that differs from it.
"""

import asyncio
import re
from collections import Counter
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from tallystick.base.connection import Connection
from tallystick.errors import (
    AccessDenied,
    ConfigurationError,
    InvalidArgument,
    ProtocolError,
    TallystickError,
)
from tallystick.keys.keyfile import Signer
from tallystick.reading.reads import all_rows
from tallystick.resources.base import Resource
from tallystick.results import Receipt
from tallystick.transport.nodes import GET_ORDERS
from tallystick_ledger.ids import PrincipalId, SequenceNumber, TimestampNs
from tallystick_ledger.limits import ORDER_LIFETIME_NS
from tallystick_ledger.records import Raw, Record, decode
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import OrderRow
from tallystick_proto.v1 import ledger_pb2

# Digits of a fingerprint. Whoever proposes an order can first search for two records that share
# one: among 160 bits that takes 2^80 attempts, among 64 bits a computer needs minutes.
_FINGERPRINT_DIGITS: Final = 40
_PROPOSED_AT: Final = OrderRow.LAYOUT.slice_of("proposed_at")
_NAME: Final = re.compile(rf"([0-9]{{1,20}})(?:-([0-9a-f]{{{_FINGERPRINT_DIGITS}}}))?")


@dataclass(frozen=True, slots=True)
class Order:
    """A record that not enough operators have signed yet.

    Attributes:
        number: Sequence number of the record that proposed it.
        record: What it changes.
        encoded: The record as bytes, with its CONTs: what each operator signs.
        signers: Principals of the operators that have signed, in their order.
        missing: How many more operators have to sign.
        until_ns: When it expires, nanoseconds since 1970.
        is_confirmed: Whether a second node has shown the same record, or there is no other node.
    """

    number: SequenceNumber
    record: Record | Raw
    encoded: bytes
    signers: tuple[PrincipalId, ...]
    missing: int
    until_ns: TimestampNs
    is_confirmed: bool = True

    @property
    def fingerprint(self) -> str:
        """The first 40 hexadecimal digits of SHA-256 over `encoded`, for operators to compare."""
        return _fingerprint(self.encoded)

    @property
    def name(self) -> str:
        """Number and fingerprint, such as `7-3f9a2c51…`, as `sign` takes them."""
        return f"{self.number}-{self.fingerprint}"


class Orders(Resource):
    """Lists and signs orders, for operators."""

    def __init__(self, connection: Connection) -> None:
        """Made by the client."""
        super().__init__(connection)
        self._shown: dict[int, bytes] = {}

    async def __call__(
        self, *, signer: Signer | SigningKey | None = None, deadline_s: float | None = None
    ) -> list[Order]:
        """Lists the orders that wait for more operators, oldest first. For OPERATE and AUDIT keys.

        Args:
            signer: Whose key signs the request; None for the client's read key or signer.
            deadline_s: When to give up, seconds from now.

        Raises:
            AccessDenied: The key is none of an operator or auditor.
            ConfigurationError: The client has no genesis, which says how many have to sign.
            ConnectionFailed, ProtocolError: No node answered the question.
        """
        waiting = await self._waiting(signer, deadline_s)
        self._shown = {order.number: order.encoded for order in waiting}
        return waiting

    async def sign(
        self,
        number: int | str | Order,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Signs an order. Signed by an operator.

        Args:
            number: An order of the list; or its number, if this client has listed it; or its
                `name`, with the fingerprint that another operator sees.
            signer: An operator.
            deadline_s: When to give up.

        Returns:
            The receipt; `missing_signatures` says how many more operators have to sign.

        Raises:
            InvalidArgument: There is no such open order, or this client has not listed the number.
            ProtocolError: Nodes show another record under the number.
            RecordRefused: The change is no longer possible.
        """
        wanted, fingerprint = _parts(number)
        waiting = {int(each.number): each for each in await self._waiting(signer, None)}
        found = waiting.get(wanted)
        if found is None:
            raise InvalidArgument(
                f"There is no open order {wanted}: it was completed or expired, or never existed.",
                advice="`tallystick proposal list` lists the open ones.",
            )
        if not fingerprint and wanted not in self._shown:
            raise InvalidArgument(
                f"This client has not listed order {wanted} yet.",
                advice="List the orders first, and sign the one that you have checked.",
            )
        if found.fingerprint != (fingerprint or _fingerprint(self._shown[wanted])):
            raise ProtocolError(
                f"Order {wanted} is not the record that you wanted to sign.",
                advice=f"Find out why before you sign it. Nodes show {found.name}.",
            )
        record = found.encoded
        _, receipt = await self._connection.make(
            lambda draft: draft.add_encoded(record), signer, deadline_s
        )
        return receipt

    async def _waiting(
        self, signer: Signer | SigningKey | None, deadline_s: float | None
    ) -> list[Order]:
        """Returns the orders that two nodes show; if only one answers, they are not confirmed."""
        genesis = self._connection.genesis
        if genesis is None:
            raise ConfigurationError(
                "The client has no genesis, which says how many operators have to sign.",
                advice="Name the genesis file instead of the ledger's id.",
            )
        answers = await self._answers(signer, deadline_s)
        shown = Counter(_entry(each) for answer in answers for each in answer.orders)
        needed = min(2, len(answers))
        is_confirmed = needed == 2 or self._connection.pool.is_lone
        quorum = max(answer.operator_quorum for answer in answers) or genesis.operator_quorum
        found: dict[SequenceNumber, Order] = {}
        for each in (each for answer in answers for each in answer.orders):
            (row,) = all_rows(OrderRow, each.row)
            until_ns = TimestampNs(row.timestamp_ns + ORDER_LIFETIME_NS)
            is_over = until_ns < self._connection.ledger_time.now_ns()  # the next block forgets it
            if shown[_entry(each)] < needed or is_over or row.proposed_at in found:
                continue
            signers = tuple(signer for signer in row.signers if any(signer))
            found[row.proposed_at] = Order(
                row.proposed_at,
                decode(each.record),
                each.record,
                signers,
                max(1, quorum - len(signers)),  # also if fewer are enough by now
                until_ns,
                is_confirmed,
            )
        return [found[number] for number in sorted(found)]

    async def _answers(
        self, signer: Signer | SigningKey | None, deadline_s: float | None
    ) -> list[ledger_pb2.GetOrdersResponse]:
        """Asks all configured nodes for open orders; if none answers, any other node."""
        request = ledger_pb2.GetOrdersRequest()
        key, wait_s = self._connection.asking(signer, deadline_s)
        reader, timeout_s = self._connection.reader, self._connection.attempt_timeout_s

        async def ask(address: str) -> ledger_pb2.GetOrdersResponse | None:
            try:
                return await reader.ask_once(address, GET_ORDERS, request, key, timeout_s)
            except AccessDenied:
                raise
            except TallystickError:
                return None

        said = await asyncio.gather(*map(ask, self._connection.pool.witnesses))
        found = [answer for answer in said if answer is not None]
        return found or [await reader.ask(GET_ORDERS, request, key, wait_s)]


def _entry(order: ledger_pb2.Order) -> tuple[bytes, bytes]:
    """Returns what two nodes must agree on: where the order was proposed, and the record."""
    return order.row[_PROPOSED_AT], order.record


def _fingerprint(encoded: bytes) -> str:
    return sha256(encoded).hexdigest()[:_FINGERPRINT_DIGITS]


def _parts(order: Order | int | str) -> tuple[int, str]:
    """Number and fingerprint of what is to be signed; the fingerprint may be empty."""
    if isinstance(order, Order):
        return order.number, order.fingerprint
    parts = _NAME.fullmatch(str(order).strip().lower())
    if parts is None:
        raise InvalidArgument(
            f"{order!r} is no order.",
            advice="Write its number, or NUMBER-FINGERPRINT from `tallystick proposal list`.",
        )
    return int(parts[1]), parts[2] or ""
