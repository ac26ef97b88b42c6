"""Operator proposals: `client.orders`.

    for order in await client.orders():
        await client.orders.sign(order)

Proposals include new operators, AUDIT, REGISTER and OPERATE keys, and time zones. They take effect
once a quorum of operators has signed the same bytes. See docs/operations/membership.md.

A malicious node could show a different record under the same number. The client therefore gets the
list from several nodes, and refuses to sign a proposal that differs from the one listed.
"""

import asyncio
import re
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from tallystick.base.connection import Connection
from tallystick.building.draft import build
from tallystick.errors import (
    AccessDenied,
    ConfigurationError,
    InvalidArgument,
    ProtocolError,
    TallystickError,
)
from tallystick.keys.keyfile import Signer
from tallystick.reading.powers import Powers, decode_powers
from tallystick.reading.row_codec import decode_present_rows
from tallystick.resources.base import Resource
from tallystick.resources.confirmed_reads import agreed
from tallystick.results import Receipt
from tallystick.transport.nodes import GET_ORDERS
from tallystick_ledger.ids import PrincipalId, SequenceNumber, TimestampNs
from tallystick_ledger.limits import ORDER_LIFETIME_NS
from tallystick_ledger.records import Raw, Record, Withdraw, decode
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import OrderRow
from tallystick_proto.v1 import ledger_pb2

# Hex digits in a fingerprint. A proposer could search for two records that collide, which takes
# 2^80 attempts with 160 bits, but only minutes with 64.
_FINGERPRINT_DIGITS: Final = 40
# Enough for a new connection and a read at 600 ms. Revoking any key may wait this long.
_SECOND_OPINION_S: Final = 4.0
_PROPOSED_AT: Final = OrderRow.LAYOUT.slice_of("proposed_at")
_NAME: Final = re.compile(rf"([0-9]{{1,20}})(?:-([0-9a-f]{{{_FINGERPRINT_DIGITS}}}))?")


@dataclass(frozen=True, slots=True)
class Order:
    """A proposal: a change to the ledger that awaits more operators' signatures.

    Attributes:
        number: The sequence number of the record that proposed the change.
        record: The proposed record.
        encoded: The record's bytes, including CONT records, which each operator signs.
        signers: The principals of the operators that have signed, in order.
        missing: The number of signatures still needed.
        until_ns: When the proposal expires, in Unix nanoseconds.
        is_confirmed: Whether a second node returned the same record, or there is only one node.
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
        """A hash that operators compare to identify the proposal: the first 40 hex digits of the
        SHA-256 of `encoded`.
        """
        return _fingerprint(self.encoded)

    @property
    def name(self) -> str:
        """The name to pass to `sign`: the proposal's number and fingerprint, such as
        `7-3f9a2c51…`.
        """
        return f"{self.number}-{self.fingerprint}"


class Orders(Resource):
    """Lists and signs operator proposals, and withdraws signatures."""

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._shown: dict[int, bytes] = {}

    async def __call__(
        self, *, signer: Signer | SigningKey | None = None, deadline_s: float | None = None
    ) -> list[Order]:
        """Lists the proposals that are waiting for signatures, oldest first.

        Args:
            signer: An OPERATE or AUDIT key. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds.

        Raises:
            AccessDenied: The key is not an operator's or an auditor's.
            ConfigurationError: The client was not given the genesis, which sets the quorum.
            ConnectionFailed, ProtocolError: The read failed.
        """
        waiting = await self._fetch_pending(signer, deadline_s)
        self._shown = {order.number: order.encoded for order in waiting}
        return waiting

    async def sign(
        self,
        number: int | str | Order,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Adds the signer's signature to a pending proposal.

        Args:
            number: An `Order`, its `name` as reported by another operator, or just its number if
                this client has listed it.
            signer: An operator's signer.
            deadline_s: Timeout in seconds.

        Returns:
            The receipt, whose `missing_signatures` is the number of signatures still needed.

        Raises:
            InvalidArgument: The proposal is not pending, or this client has not listed the number.
            ProtocolError: The nodes return a different record for this number.
            RecordRefused: The change is no longer possible.
        """
        wanted, fingerprint = _parse_name(number)
        waiting = {int(each.number): each for each in await self._fetch_pending(signer, None)}
        found = waiting.get(wanted)
        if found is None:
            raise InvalidArgument(
                f"No pending proposal {wanted}: it was completed, has expired, or never existed.",
                advice="Run `tallystick proposal list` to see the pending proposals.",
            )
        if not fingerprint and wanted not in self._shown:
            raise InvalidArgument(
                f"Cannot sign proposal {wanted} by number alone: this client has not listed it.",
                advice="List the proposals first, then sign the one that you have reviewed.",
            )
        if found.fingerprint != (fingerprint or _fingerprint(self._shown[wanted])):
            raise ProtocolError(
                f"Proposal {wanted} does not match the record that you intended to sign.",
                advice=f"Investigate before signing. The nodes report {found.name}.",
            )
        record = found.encoded
        _, receipt = await self._connection.make(
            lambda draft: draft.add_encoded(record), signer, deadline_s
        )
        return receipt

    async def withdraw(
        self,
        number: int | str | Order,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Takes back the operator's signature. A proposal without signers is deleted.

        Args:
            number: An `Order`, its `name` or its number.
            signer: Any OPERATE key of the operator that has signed.
            deadline_s: Timeout in seconds.

        Raises:
            RecordRefused: SIGNATURE_NOT_FOUND: the proposal is not pending, or lacks the signature.
        """
        record = build(Withdraw, SequenceNumber(_parse_name(number)[0]))
        return await self._connection.send(record, signer, deadline_s)

    async def powers(
        self, *, signer: Signer | SigningKey | None = None, deadline_s: float | None = None
    ) -> Powers:
        """Returns the quorum, all operators' keys and the units' issuers, confirmed by two nodes.

        Args:
            signer: An OPERATE or AUDIT key. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds.

        Raises:
            AccessDenied: The key is not an operator's or an auditor's.
            ConnectionFailed: No two nodes agreed in time.
            ProtocolError: The response is invalid.
        """
        connection, request = self._connection, ledger_pb2.GetOrdersRequest(with_powers=True)
        try:
            await connection.call(GET_ORDERS, request, signer, deadline_s)
        except AccessDenied:  # most likely true, so the other nodes get little time to contradict
            key, encoded = connection.signers.key_to_read(signer), None
            with suppress(TimeoutError):
                async with asyncio.timeout(_SECOND_OPINION_S):
                    confirm = connection.confirmer.agreed_result
                    encoded = await confirm(GET_ORDERS, request, key, _only_powers)
            if encoded is None:
                raise
        else:
            encoded = await agreed(
                connection, GET_ORDERS, request, _only_powers, signer, deadline_s
            )
        response = ledger_pb2.GetOrdersResponse.FromString(encoded)
        if not response.HasField("powers"):
            raise ProtocolError("The nodes' response lacks the operators' keys.")
        return decode_powers(response, connection.ledger_time.now_ns())

    async def _fetch_pending(
        self, signer: Signer | SigningKey | None, deadline_s: float | None
    ) -> list[Order]:
        """Returns the pending proposals, confirmed by two nodes where possible."""
        genesis = self._connection.genesis
        if genesis is None:
            raise ConfigurationError(
                "The client was not given the genesis, which sets the operator quorum.",
                advice="Configure the genesis file instead of the ledger ID.",
            )
        answers = await self._query_nodes(signer, deadline_s)
        shown = Counter(_comparison_key(each) for answer in answers for each in answer.orders)
        needed = min(2, len(answers))
        is_confirmed = needed == 2 or self._connection.pool.is_single_node
        quorum = max(answer.operator_quorum for answer in answers) or genesis.operator_quorum
        found: dict[SequenceNumber, Order] = {}
        for each in (each for answer in answers for each in answer.orders):
            (row,) = decode_present_rows(OrderRow, each.row)
            until_ns = TimestampNs(row.timestamp_ns + ORDER_LIFETIME_NS)
            is_over = until_ns < self._connection.ledger_time.now_ns()  # the next block prunes it
            if shown[_comparison_key(each)] < needed or is_over or row.proposed_at in found:
                continue
            signers = tuple(signer for signer in row.signers if any(signer))
            found[row.proposed_at] = Order(
                row.proposed_at,
                decode(each.record),
                each.record,
                signers,
                max(1, quorum - len(signers)),  # at least 1, even if the quorum has since dropped
                until_ns,
                is_confirmed,
            )
        return [found[number] for number in sorted(found)]

    async def _query_nodes(
        self, signer: Signer | SigningKey | None, deadline_s: float | None
    ) -> list[ledger_pb2.GetOrdersResponse]:
        """Requests the pending proposals from all nodes, and returns the responses."""
        request = ledger_pb2.GetOrdersRequest()
        key, wait_s = self._connection.read_context(signer, deadline_s)
        reader, timeout_s = self._connection.reader, self._connection.attempt_timeout_s

        async def ask(address: str) -> ledger_pb2.GetOrdersResponse | None:
            try:
                return await reader.ask_once(address, GET_ORDERS, request, key, timeout_s)
            except TallystickError:  # also a denial, with which one node could block all proposals
                return None

        said = await asyncio.gather(*map(ask, self._connection.pool.witnesses))
        found = [answer for answer in said if answer is not None]
        return found or [await reader.call(GET_ORDERS, request, key, wait_s)]


def _comparison_key(order: ledger_pb2.Order) -> tuple[bytes, bytes]:
    """Returns the fields of a proposal that nodes must agree on: when it was proposed, and its
    record.
    """
    return order.row[_PROPOSED_AT], order.record


def _only_powers(response: ledger_pb2.GetOrdersResponse) -> bytes:
    """Serializes the fields that nodes must agree on, which pending proposals do not change."""
    response.ClearField("orders")
    response.ClearField("next_sequence")
    return response.SerializeToString()


def _fingerprint(encoded: bytes) -> str:
    return sha256(encoded).hexdigest()[:_FINGERPRINT_DIGITS]


def _parse_name(order: Order | int | str) -> tuple[int, str]:
    """Splits a proposal's name into its number and fingerprint. The fingerprint is empty if the
    name has none.
    """
    if isinstance(order, Order):
        return order.number, order.fingerprint
    parts = _NAME.fullmatch(str(order).strip().lower())
    if parts is None:
        raise InvalidArgument(
            f"Invalid proposal: {order!r}.",
            advice="Use its number, or NUMBER-FINGERPRINT from `tallystick proposal list`.",
        )
    return int(parts[1]), parts[2] or ""
