"""Determines and verifies the outcomes of cross-ledger payments.

Once funds are on hold, every failure is raised as a `PaymentError` that identifies the hold, so
that a caller never mistakes a failed read for a payment that was not made.
"""

import asyncio
import math
from contextlib import suppress
from typing import Final

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.cross_ledger.address_book import RemoteAddressBook
from tallystick.cross_ledger.hold_watcher import HoldWatcher
from tallystick.cross_ledger.http_client import BadResponseError
from tallystick.cross_ledger.introductions import Introduction
from tallystick.cross_ledger.payments import BegunPayment, BridgedPayment
from tallystick.cross_ledger.relayer_client import RelayerClient
from tallystick.errors import (
    InvalidArgument,
    PaymentExpired,
    PaymentReturned,
    PaymentUnderWay,
    PaymentUnproved,
    ProtocolError,
    TallystickError,
)
from tallystick.keys.keyfile import Signer
from tallystick.reading.history import HistoryRecord
from tallystick.resources.proofs import Proofs
from tallystick.texts.timestamps import format_instant
from tallystick_ledger.errors import LedgerError, ProofError
from tallystick_ledger.proofs.cross_ledger import check_crossing
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import Capture, Raw, Record, Release, ReturnReason
from tallystick_ledger.results import Cause
from tallystick_ledger.signing.keys import SigningKey

# Consecutive requests for a receipt: the record, its proof, the membership and the signatures.
_REQUESTS_FOR_PROOF: Final = 4


class OutcomeTracker:
    """Waits for cross-ledger payments to finish and collects their proofs.

    It is bound to one event loop. `agents` is the client for requests to relayers.
    """

    def __init__(self, connection: Connection, known: RemoteAddressBook) -> None:
        self.loop = asyncio.get_running_loop()
        self.agents = RelayerClient(connection, known)
        self._connection = connection
        self._known = known
        self._ends = HoldWatcher(connection)
        self._proofs = Proofs(connection)
        self._turns = asyncio.Semaphore(limits.RECEIPTS_AT_ONCE)
        self._node_missed_s = -math.inf

    async def wait_for(
        self,
        payment: BegunPayment,
        signer: Signer | SigningKey | None,
        within_s: float,
        *,
        is_new: bool,
    ) -> BridgedPayment:
        """Waits for a payment to finish, and returns it with proof of delivery."""
        until_s = self.loop.time() + within_s
        try:
            end = None if is_new else await self._ends.confirmed_closure(payment, signer)
            if end is None:
                async with asyncio.timeout_at(until_s):
                    end = await self._ends.wait(payment, signer)
                # A receipt proves a capture, but returned funds need confirmation by a second node.
                if not isinstance(_closing_record(payment, end), Capture):
                    end = await self._ends.confirmed_closure(payment, signer)
            if end is None:
                raise ProtocolError("only one node reports that the funds were returned")
            record = _closing_record(payment, end)
        except TimeoutError:
            raise _in_flight_error(payment, "is in progress") from None
        except TallystickError as error:
            raise _in_flight_error(
                payment, f"may be in progress ({error.details.rstrip('.')})"
            ) from error
        if isinstance(record, Capture):
            distance_s = _REQUESTS_FOR_PROOF * self._connection.pool.nearby_connect_s
            until_s = max(until_s, self.loop.time() + limits.PROOF_GRACE_S + distance_s)
            return await self._collect_receipts(payment, end, record, signer, until_s)
        self.agents.forget_offers()  # the price may have changed, or the route is closed
        raise _returned_error(payment, record if isinstance(record, Release) else None)

    async def _collect_receipts(
        self,
        payment: BegunPayment,
        end: HistoryRecord,
        record: Capture,
        signer: Signer | SigningKey | None,
        until_s: float,
    ) -> BridgedPayment:
        capture, name = None, ("the relayer")
        asking = asyncio.create_task(self._transfer_receipt(payment, record.delivered))
        try:
            async with asyncio.timeout_at(until_s):
                capture = await self._capture_receipt(payment, end.sequence, signer)
                transfer = await asking
            crossing = check_crossing(capture, transfer)
            proved = crossing.hold, crossing.payee, crossing.amount
            if proved != (payment.hold, payment.destination.account, payment.destination.amount):
                raise ProofError("the two receipts belong to a different payment")
        except (TimeoutError, BadResponseError, ProofError, TallystickError) as error:
            why = f"{name} {error}"
            if isinstance(error, TimeoutError):
                why = f"{name if capture else 'the ledger'} did not provide a receipt in time"
            elif isinstance(error, ProofError):
                why = f"the two receipts do not match: {error}"
            elif isinstance(error, TallystickError):
                why = error.details.rstrip(".")
            unproved = PaymentUnproved(
                f"The relayer captured hold {payment.hold.hex()} in record {end.sequence}, but "
                f"there is no proof yet that the payee was paid: {why}.",
                payment.hold,
                payment.account,
            )
            unproved.capture = capture
            raise unproved from error
        finally:
            asking.cancel()
            asking.add_done_callback(lambda done: done.cancelled() or done.exception())
        fee = None
        if payment.route is not None:
            fee = max(0, crossing.price - payment.route.offer.converted(crossing.amount))
        return BridgedPayment(
            payment.hold, crossing.amount, crossing.price, fee, payment.sequence, capture, transfer
        )

    async def _capture_receipt(
        self, payment: BegunPayment, sequence: int, signer: Signer | SigningKey | None
    ) -> SignedReceipt:
        """Returns a receipt for the hold's capture, signed by all nodes if possible, or else by a
        majority.
        """
        async with self._turns:
            waits_for_all = self.loop.time() - self._node_missed_s > limits.SILENT_AGENT_S
            wait_s = limits.ALL_SIGN_S if waits_for_all else 0
            found = await self._proofs.receipt(
                payment.account, sequence, majority_after_s=wait_s, signer=signer
            )
        if found is None:
            raise ProtocolError(f"No node has a receipt for record {sequence}.")
        signed = self._connection.members.history.check(found.checkpoint)
        if waits_for_all and len(signed.cosigners) < signed.node_count:
            self._node_missed_s = self.loop.time()
        return found

    async def _transfer_receipt(self, payment: BegunPayment, sequence: int) -> SignedReceipt:
        if not sequence:
            raise BadResponseError("did not identify a transfer")
        agent, payee = self._parties(payment)
        return await self.agents.receipt(agent, payee, sequence, payment.hold)

    def _parties(self, payment: BegunPayment) -> tuple[Introduction, Introduction]:
        """Returns the introductions of the relayer and of a payee on the destination ledger."""
        if payment.route is not None:
            return self._known.get(payment.route.agent), self._known.get(payment.route.payee)
        agents, payees = (
            self._known.relayers().values(),
            self._known.one_payee_per_ledger().values(),
        )
        with suppress(StopIteration):
            return (
                next(each for each in agents if each.account == payment.agent_account),
                next(each for each in payees if payment.destination.is_on(each.ledger_id)),
            )
        raise InvalidArgument(
            "the payment's relayer or the payee's ledger is missing from the address book"
        )


def _closing_record(payment: BegunPayment, end: HistoryRecord) -> Record | Raw | None:
    """Returns the record that closed the hold, or None if the hold expired."""
    if (Cause.EXPIRY, payment.hold) in ((each.cause, each.origin) for each in end.effects):
        return None
    try:
        return end.record
    except LedgerError as error:
        raise ProtocolError(f"a node returned an invalid record: {error}") from error


def _in_flight_error(payment: BegunPayment, state: str) -> PaymentUnderWay:
    return PaymentUnderWay(
        f"The payment with hold {payment.hold.hex()} {state}. If the relayer does nothing, the "
        f"funds are returned at {format_instant(payment.expires_at_ns)} UTC.",
        payment.hold,
        payment.account,
    )


def _returned_error(payment: BegunPayment, release: Release | None) -> PaymentReturned:
    hold, ids = payment.hold.hex(), (payment.hold, payment.account)
    if release is None:
        expired = PaymentExpired(f"Hold {hold} has expired, and the funds were returned.", *ids)
        expired.reason = ReturnReason.NONE
        return expired
    reason = next((each for each in ReturnReason if each == release.reason), release.reason)
    why = reason.text if isinstance(reason, ReturnReason) else (f"The reason code is {reason}.")
    error = PaymentReturned(f"The relayer released hold {hold}. {why}", *ids)
    error.reason = reason
    return error
