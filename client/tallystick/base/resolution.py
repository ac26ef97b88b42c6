"""Determines the outcome of envelopes and batches for `client.resolve`, without resending them.

NEVER needs log time to pass the envelope's expiry, but log time stands still on an idle ledger. A
leader advances log time for an expired envelope that is submitted. Resending the payment itself
could execute it, if the local clock is ahead. So a *probe* is submitted instead: an envelope with
the same expiry and only a CONT record, which no node can commit.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from tallystick import limits
from tallystick.base.batches import with_repeats
from tallystick.base.connection import Connection
from tallystick.building.encoded_records import head_indexes
from tallystick.building.envelopes import Stored, split
from tallystick.errors import (
    AccessDenied,
    BatchInterrupted,
    ConfigurationError,
    IdConflict,
    InvalidArgument,
    OutcomeUnknown,
    TallystickError,
)
from tallystick.errors.batches import BatchPart, RowStatus, rows_of
from tallystick.keys.keyfile import Signer
from tallystick.reading.envelope_lookup import (
    ANYBODY,
    EnvelopeInfo,
    Presence,
    envelope_request,
    lookup_outcome,
)
from tallystick.results import part_of_receipt
from tallystick.transport.unconfirmed_refusals import outcome_unknown
from tallystick_ledger.encoding.envelope import HEADER, seal
from tallystick_ledger.ids import (
    EnvelopeId,
    PrincipalId,
    PublicKey,
    TimestampNs,
    id_time_ns,
    new_envelope_id,
)
from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES, ID_BYTES, ID_RANDOM_BYTES, RECORD_BYTES
from tallystick_ledger.records import Kind
from tallystick_ledger.signing.keys import SigningKey

_PROBE_RECORD: Final = Kind.CONT.to_bytes(2, "little").ljust(RECORD_BYTES, b"\0")
_NS_PER_MS: Final = 1_000_000


class Resolver:
    """One call of `client.resolve`. `deadline_s` is the timeout for each request."""

    def __init__(
        self, connection: Connection, signer: Signer | SigningKey | None, deadline_s: float | None
    ) -> None:
        self._connection = connection
        self._signer = connection.signers.get(signer) if isinstance(signer, Signer) else signer
        self._deadline_s = connection.read_timeout_s(deadline_s)
        self._slots = asyncio.Semaphore(limits.BATCH_ENVELOPES_AT_ONCE)

    async def resolve(self, sent: object) -> EnvelopeInfo:
        info = await self._resolve_whole(sent)
        if isinstance(sent, OutcomeUnknown) and sent.record_indexes is not None:
            return _own_part(info, sent.record_indexes)
        return info

    async def _resolve_whole(self, sent: object) -> EnvelopeInfo:
        if isinstance(sent, BatchInterrupted):
            return await self._batch(sent.parts)
        if isinstance(sent, bytes) and len(sent) == ID_BYTES:
            return await self._by_id(EnvelopeId(sent))
        if isinstance(sent, OutcomeUnknown | Stored):
            if len(sent.envelope) < ENVELOPE_PREFIX_BYTES:  # a program has kept only the ID
                return await self._find(sent.envelope_id, sent.principal, sent.valid_until_ns)
            envelopes = self._split(sent.envelope, sent.principal)
        elif isinstance(sent, bytes) and sent:
            envelopes = self._split(sent, ANYBODY)
        else:
            raise InvalidArgument(
                f"Cannot resolve {sent!r}.",
                advice="Pass the OutcomeUnknown error itself, a signed envelope or its ID.",
            )
        if len(envelopes) == 1:
            return await self._envelope(envelopes[0])
        return await self._batch(
            [BatchPart(head_indexes(_records(each)), outcome_unknown(each)) for each in envelopes]
        )

    def _split(self, message: bytes, principal: PrincipalId) -> list[Stored]:
        known = principal if any(principal) else None
        return [self._connection.parse_envelope(each, known) for each in split(message)]

    async def _by_id(self, envelope_id: EnvelopeId) -> EnvelopeInfo:
        """Resolves an envelope whose signer and expiry are unknown."""
        genesis = self._connection.genesis
        until_ns = id_time_ns(envelope_id) + genesis.max_lifetime_ns if genesis else 0
        try:
            principal = self._connection.principal_id(None, self._signer)
        except ConfigurationError:  # the client has only a read key
            principal = ANYBODY
        info = await self._find(envelope_id, principal, until_ns)
        if info.presence is Presence.NEVER and principal:  # another principal may have signed it
            return await self._find(envelope_id, ANYBODY, until_ns)
        return info

    async def _envelope(self, stored: Stored) -> EnvelopeInfo:
        info = await self._find(
            stored.envelope_id, stored.principal, stored.valid_until_ns, stored.envelope
        )
        outcome = lookup_outcome(info, stored) if info.presence is Presence.FOUND else None
        if not isinstance(outcome, IdConflict):
            return info
        if not any(stored.principal):
            raise InvalidArgument(
                f"Another envelope has the ID {stored.envelope_id.hex()}.",
                advice="Name the signer's principal: Stored.from_bytes(envelope, principal).",
            )
        return EnvelopeInfo(Presence.FOUND, info.envelope, refusal=outcome)

    async def _find(
        self,
        envelope_id: EnvelopeId,
        principal: PrincipalId,
        valid_until_ns: int,
        envelope: bytes = b"",
    ) -> EnvelopeInfo:
        request = envelope_request(envelope_id, principal if any(principal) else ANYBODY)
        connection = self._connection
        own = connection.signers.key_of(PublicKey(envelope[HEADER.slice_of("signer")]))
        keys = connection.signers.keys_to_look_up(self._signer, principal, own)
        find = partial(
            connection.confirmer.find, request, keys, self._deadline_s, valid_until_ns, envelope
        )
        info = await find()
        if info.presence is Presence.NOT_YET and 0 < valid_until_ns < connection.time_in(0):
            await self._advance_log_time(TimestampNs(valid_until_ns), self._key_of(principal))
            info = await find()
        if info.presence is Presence.NOT_YOURS:
            raise AccessDenied(f"Another principal has signed envelope {envelope_id.hex()}.")
        return info

    def _key_of(self, principal: PrincipalId) -> SigningKey:
        return self._connection.signers.keys_to_look_up(self._signer, principal)[0]

    async def _advance_log_time(self, until_ns: TimestampNs, key: SigningKey) -> None:
        connection = self._connection
        random = connection.environment.random_bytes(ID_RANDOM_BYTES)
        probe = seal(
            key,
            ledger_id=connection.ledger_id,
            envelope_id=new_envelope_id(max(0, until_ns // _NS_PER_MS - 1), random),
            valid_until_ns=until_ns,
            records=_PROBE_RECORD,
        )
        with suppress(TallystickError):  # TOO_LATE, once log time has passed
            timeout_s = min(self._deadline_s, connection.attempt_timeout_s)
            await connection.submitter.submit(Stored.from_bytes(probe), timeout_s)

    async def _batch(self, sent: Sequence[BatchPart]) -> EnvelopeInfo:
        tasks = [asyncio.create_task(self._part(part)) for part in sent]
        try:
            resolved = await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
        parts = [part for part, _ in resolved]
        rows = rows_of(parts)
        if len(parts) == 1 and (only := resolved[0][1]) is not None:
            return replace(only, rows=rows)
        statuses = {row.status for row in rows}
        if RowStatus.UNKNOWN in statuses:
            presence = Presence.NOT_YET
        elif statuses == {RowStatus.NOT_PAID}:
            presence = Presence.NEVER
        elif statuses == {RowStatus.PAID} and all(part.may_be_committed for part in parts):
            presence = Presence.FOUND
        else:
            presence = Presence.PARTIAL
        return EnvelopeInfo(presence, rows=rows)

    async def _part(self, part: BatchPart) -> tuple[BatchPart, EnvelopeInfo | None]:
        """Returns a part with its current outcome, and its envelope's lookup if it needed one."""
        if not isinstance(part.outcome, OutcomeUnknown):
            return part, None
        (stored,) = self._split(part.outcome.envelope, part.outcome.principal)
        async with self._slots:
            info = await self._envelope(stored)
            if info.presence is Presence.NOT_YET:
                return part, info
            decided = BatchPart(part.indexes, lookup_outcome(info, stored))
            key = self._key_of(stored.principal)
            finder = self._connection.key_finder(stored.principal, key, self._deadline_s)
            return await with_repeats(decided, _records(stored), finder), info


def _own_part(info: EnvelopeInfo, indexes: range) -> EnvelopeInfo:
    """Narrows the receipt and the effects of a shared envelope to one caller's records."""
    if info.receipt is None:
        return info
    effects = tuple(
        replace(each, record_index=each.record_index - indexes.start)
        for each in info.effects
        if each.record_index in indexes
    )
    return replace(info, receipt=part_of_receipt(info.receipt, indexes), effects=effects)


def _records(stored: Stored) -> bytes:
    return stored.envelope[ENVELOPE_PREFIX_BYTES:]
