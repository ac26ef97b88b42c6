"""`client.keys`: adds, delegates, replaces and revokes the keys of a principal, and recovers it.

A RECOVERY key is added beforehand and kept apart from daily use. It announces a new OWNER key,
which takes the place of all others once a delay has passed. Until then an OWNER key that is not
lost after all can veto, which revokes the RECOVERY key. See docs/guides/keys.md.

Agents get SPEND keys of their own under one another: what a key spends counts for it and for all
above. See docs/guides/limits.md.
"""

from dataclasses import replace

from tallystick.building.draft import build
from tallystick.keys.keyfile import Signer
from tallystick.reading.reads import all_rows
from tallystick.resources.base import Resource
from tallystick.results import Receipt
from tallystick.texts.named_ids import Party
from tallystick.transport.nodes import GET_KEYS
from tallystick_ledger.ids import NO_KEY, PublicKey, SequenceNumber, TimestampNs
from tallystick_ledger.limits import MIN_RECOVERY_NS
from tallystick_ledger.records import Delegate, Key, KeyOperation, Kill, Recover, Scope, Veto
from tallystick_ledger.signing.keys import SigningKey, prove_possession
from tallystick_ledger.state_rows import KeyRow, KeyStatus, RecoveryRow
from tallystick_proto.v1 import ledger_pb2

_NEVER = TimestampNs(0)


class Keys(Resource):
    """Keys of the signer's principal."""

    async def __call__(
        self,
        principal: Party | None = None,
        *,
        at: int | None = None,
        stale: bool = False,
        at_least_sequence: int = 0,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[KeyRow]:
        """Lists all keys that a principal ever had, oldest first: also those that a thief added.

        Args:
            principal: Its id, 16 bytes; None for the signer's. Only AUDIT keys can name another.
            at: As they stood behind the record with this sequence number; None for today.
            stale: Accept the answer of one node, which may be out of date.
            at_least_sequence: Wait until the node has applied this sequence number.
            signer: Whose key signs the request; None for the client's read key or signer.
            deadline_s: When to give up, seconds from now.

        Returns:
            Each with its scope, its end, and the records that registered and revoked it. An end
            that a later rotation brought forward is the later one, whatever `at` says.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: No node answered the question.
        """
        whose = self._connection.whose(principal, signer)
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        request = ledger_pb2.GetKeysRequest(principal=whose, options=options)
        answer = await self._connection.ask(GET_KEYS, request, signer, deadline_s, whose)
        rows = all_rows(KeyRow, answer.rows)
        if at is None:
            return rows
        return [_as_of(row, at) for row in rows if row.registered_at <= at]

    async def add(
        self,
        key: SigningKey,
        scope: Scope,
        *,
        until_ns: TimestampNs = _NEVER,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Gives the signer's principal one more key. Signed by an OWNER key (AUDIT: by OPERATE).

        Args:
            key: The new key; it proves here that it is possessed.
            scope: OWNER, SPEND or METER; READ for one that only sees what is its principal's;
                RECOVERY for one that is kept for the day on which the OWNER key is lost. Operators
                add AUDIT for one that sees everything, REGISTER for one that signs customers up,
                and OPERATE for one more of their own.
            until_ns: When its time ends, nanoseconds since 1970; 0 for never.
            signer: Its principal gets the key.
            deadline_s: When to give up.

        Returns:
            The receipt. Where several operators have to agree on the key, it may not sign or read
            before `missing_signatures` more of them have signed: see `client.orders`.

        Raises:
            AlreadyExists: The key is registered.
            HoldRefused: `until_ns` has passed (EXPIRY_INVALID).
            CapExceeded: The principal has too many keys.
        """
        principal = self._connection.signers.get(signer).principal
        possession = prove_possession(key, self._connection.ledger_id, principal)
        fields = key.public_key, principal, scope, possession, until_ns
        record = build(Key, KeyOperation.ADD, *fields)
        return await self._connection.send(record, signer, deadline_s)

    async def rotate(
        self,
        key: SigningKey,
        *,
        overlap_until_ns: TimestampNs = _NEVER,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Replaces the signing key by `key`, which gets its scope and its end.

        The client signs with the new key from then on, if the old one was its signer's. A key is
        replaced once. (By version 1 of the rules more often, and the new key has no end.)

        Args:
            key: The key that takes over; it proves here that it is possessed.
            overlap_until_ns: Until when the old key may sign too, nanoseconds since 1970; 0 revokes
                it at once.
            signer: Whose key is replaced.
            deadline_s: When to give up.

        Raises:
            AlreadyExists: The key is registered.
            HoldRefused: `overlap_until_ns` has passed (EXPIRY_INVALID).
            KeyRefused: It was replaced before, or its scope does not rotate.
            CapExceeded: The principal has too many keys.
        """
        old = self._connection.signers.get(signer)
        possession = prove_possession(key, self._connection.ledger_id, old.principal)
        record = build(
            Key,
            KeyOperation.ROTATE,
            key.public_key,
            old.principal,
            None,
            possession,
            overlap_until_ns,
        )
        receipt = await self._connection.send(record, signer, deadline_s)
        self._connection.signers.replace(old, key)
        return receipt

    async def revoke(
        self,
        public_key: PublicKey | str,
        *,
        principal: Party | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Revokes a key of the signer's principal, from the next record of the ledger on.

        All keys that replaced it go too, except the one that signs. (By version 1 of the rules they
        stay.)

        Args:
            public_key: 32 bytes.
            principal: The key's principal, if operators revoke another operator's key. None for the
                signer's, or for an operator in the genesis.
            signer: An OWNER key of the principal, or the key itself.
            deadline_s: When to give up.

        Returns:
            The receipt. A key of an operator is revoked once `missing_signatures` more operators
            have signed: see `client.orders`.

        Raises:
            KeyNotFound: The principal has no such key.
            KeyRefused: It is revoked already, or the last OWNER key.
            RecoveryRefused: It began a recovery that is pending, which only `veto` ends.
        """
        public_key = self._ids.plain(PublicKey, public_key)
        signers = self._connection.signers
        if principal is not None:
            whose = self._ids.principal(principal)
        else:
            whose = signers.operator_of(public_key) or signers.get(signer).principal
        record = build(Key, KeyOperation.REVOKE, public_key, whose)
        return await self._connection.send(record, signer, deadline_s)

    async def delegate(
        self,
        key: PublicKey | str,
        parent: PublicKey | str | None,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Puts a SPEND key under another: what it spends counts for both, and falls with both.

        Signed by OWNER; a SPEND key may move what is under it further down.

        Args:
            key: The agent's key, registered before (`add`).
            parent: The key above it; None to remove it from under another key.
            signer: Who signs.
            deadline_s: When to give up.

        Raises:
            KeyNotFound: One of them is no SPEND key of the signer's principal.
            DelegationInvalid: It would be above itself, or have more than four above it.
        """
        key = self._ids.plain(PublicKey, key)
        if parent is not None:
            parent = self._ids.plain(PublicKey, parent)
        record = build(Delegate, key, NO_KEY if parent is None else parent)
        return await self._connection.send(record, signer, deadline_s)

    async def kill(
        self,
        key: PublicKey | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Revokes a SPEND key and all keys under it, at once. Signed by OWNER, or a key above it.

        Holds that they made go on until they end.

        Args:
            key: The key.
            signer: Who signs.
            deadline_s: When to give up.

        Raises:
            KeyNotFound: It is no SPEND key of the signer's principal.
            KeyRefused: All of them are revoked already.
        """
        key = self._ids.plain(PublicKey, key)
        return await self._connection.send(build(Kill, key), signer, deadline_s)

    async def recover(
        self,
        key: SigningKey,
        *,
        delay_ns: int = MIN_RECOVERY_NS,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Announces a new OWNER key in place of all there are. Signed by a RECOVERY key.

        It takes effect `delay_ns` after the record, unless an OWNER key vetoes it.

        Args:
            key: The new OWNER key; it proves here that it is possessed.
            delay_ns: How long it can be vetoed: 72 hours to 30 days.
            signer: A RECOVERY key of the principal.
            deadline_s: When to give up.

        Raises:
            AlreadyExists: The key is registered, or announced already.
            RecoveryRefused: Another recovery of the principal is pending.
            CapExceeded: The principal has too many keys (only by version 1 of the rules).
        """
        principal = self._connection.signers.get(signer).principal
        possession = prove_possession(key, self._connection.ledger_id, principal)
        record = build(Recover, key.public_key, possession, principal, delay_ns)
        return await self._connection.send(record, signer, deadline_s)

    async def veto(
        self,
        key: PublicKey | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Ends the pending recovery and revokes the key that began it. Signed by an OWNER key.

        Args:
            key: The key that was announced: `pending_recovery` says which.
            signer: An OWNER key of the principal.
            deadline_s: When to give up.

        Raises:
            RecoveryRefused: No recovery to this key is pending, or its time has come.
        """
        key = self._ids.plain(PublicKey, key)
        return await self._connection.send(build(Veto, key), signer, deadline_s)

    async def pending_recovery(
        self,
        principal: Party | None = None,
        *,
        stale: bool = False,
        at_least_sequence: int = 0,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> RecoveryRow | None:
        """Returns the pending recovery: the key that will replace the OWNER keys, and when.

        Holders of an OWNER key should check this more often than the shortest delay, and veto any
        recovery that they did not start. Arguments and errors: as `client.limits`.

        Args:
            principal: The principal; None for that of the reading key.
            stale: As `accounts.get_many`, and so are the others.
            at_least_sequence: Wait for this record first.
            signer: Whose key signs the request; None for the client's read key or signer.
            deadline_s: When to give up, seconds from now.

        Raises:
            ConfigurationError: No principal is named, and none is known of the key.
            ConnectionFailed, AccessDenied, ProtocolError: No node answered the question.
        """
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        answer = await self._connection.bounds(principal, options, signer, deadline_s)
        return next(iter(answer.recoveries), None)


def _as_of(row: KeyRow, sequence: int) -> KeyRow:
    """Returns the row as it was at a record, before a later revocation."""
    if row.revoked_at <= sequence:
        return row
    return replace(row, status=KeyStatus.ACTIVE, revoked_at=SequenceNumber(0))
