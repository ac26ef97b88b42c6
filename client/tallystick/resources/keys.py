"""Signing keys: `client.keys`.

For key recovery, add a RECOVERY key in advance and store it separately. It can announce a new OWNER
key, which replaces all others after a delay. Until then, any OWNER key can veto, which revokes the
RECOVERY key.

AI agents get their own SPEND keys, arranged in a hierarchy. A key's spending counts against its own
limits and those of all its ancestors. See docs/guides/keys.md.
"""

from dataclasses import replace

from tallystick.building.draft import build
from tallystick.keys.keyfile import Signer
from tallystick.reading.row_codec import decode_present_rows
from tallystick.resources.base import Resource
from tallystick.results import Receipt
from tallystick.texts.id_resolution import Party
from tallystick.transport.nodes import GET_KEYS
from tallystick_ledger.ids import NO_KEY, PublicKey, SequenceNumber, TimestampNs
from tallystick_ledger.limits import MIN_RECOVERY_NS
from tallystick_ledger.records import Delegate, Key, KeyOperation, Kill, Recover, Scope, Veto
from tallystick_ledger.signing.keys import SigningKey, prove_possession
from tallystick_ledger.state_rows import KeyRow, KeyStatus, RecoveryRow
from tallystick_proto.v1 import ledger_pb2

_NEVER = TimestampNs(0)


class Keys(Resource):
    """Lists, adds, extends, rotates, revokes and recovers a principal's keys."""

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
        """Lists every key that a principal has ever had, oldest first.

        Use this to detect keys that an attacker added.

        Args:
            principal: Defaults to the signer's principal. Only AUDIT keys can list another's.
            at: Show the keys as of the record with this sequence number. Defaults to now.
            stale: Whether to accept one node's possibly outdated response.
            at_least_sequence: Wait until the node has applied this sequence number.
            signer: Signs the request. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds.

        Returns:
            Each key with its scope, its expiry, and the records that registered and revoked it. The
            expiry is always the current one, even if a rotation changed it after `at`.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        whose = self._connection.principal_id(principal, signer)
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        request = ledger_pb2.GetKeysRequest(principal=whose, options=options)
        answer = await self._connection.call(GET_KEYS, request, signer, deadline_s, whose)
        rows = decode_present_rows(KeyRow, answer.rows)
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
        """Registers an additional key for the signer's principal.

        Requires an OWNER key, or an OPERATE key to add an AUDIT key.

        Args:
            key: The new key, which signs a proof of possession.
            scope: OWNER, SPEND, METER, READ (reads the principal's own data) or RECOVERY (replaces
                a lost OWNER key). Operators can add AUDIT (reads everything), REGISTER (onboards
                customers) and OPERATE.
            until_ns: The key's expiry in Unix nanoseconds, or 0 for none.
            signer: A key of the principal that gets the new key.
            deadline_s: Timeout in seconds.

        Returns:
            The receipt. If the key needs operators' approval, it cannot be used until
            `missing_signatures` more operators have signed. See `client.orders`.

        Raises:
            AlreadyExists: The key is already registered.
            HoldRefused: `until_ns` is in the past (EXPIRY_INVALID).
            CapExceeded: The principal has too many keys.
        """
        principal = self._connection.signers.get(signer).principal
        possession = prove_possession(key, self._connection.ledger_id, principal)
        fields = key.public_key, principal, scope, possession, until_ns
        record = build(Key, KeyOperation.ADD, *fields)
        return await self._connection.send(record, signer, deadline_s)

    async def extend(
        self,
        public_key: PublicKey | str,
        until_ns: TimestampNs,
        *,
        principal: Party | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Postpones a key's expiry, even if it has passed. Safe to repeat.

        The key keeps its limits, what it has spent, and its delegations. An expired key's quotes
        and delegated keys become valid again.

        Args:
            public_key: The 32-byte public key to extend.
            until_ns: Its new expiry in Unix nanoseconds.
            principal: The key's principal, when extending another operator's key.
            signer: An OWNER key of the principal, or an operator's key.
            deadline_s: Timeout in seconds.

        Returns:
            The receipt. An operator's key is extended once `missing_signatures` more operators
            have signed. See `client.orders`.

        Raises:
            KeyNotFound: The key is not registered to the principal.
            KeyRefused: The key is revoked, or was replaced by rotation.
            HoldRefused: The key never expires, or `until_ns` is before its expiry or in the past
                (EXPIRY_INVALID).
            CapExceeded: The key has expired, and the principal has too many active keys.
        """
        public_key = self._ids.plain(PublicKey, public_key)
        whose = self._connection.signers.get(signer).principal
        if principal is not None:
            whose = self._ids.principal(principal)
        record = build(Key, KeyOperation.RENEW, public_key, whose, until_ns=until_ns)
        return await self._connection.send(record, signer, deadline_s)

    async def rotate(
        self,
        key: SigningKey,
        *,
        overlap_until_ns: TimestampNs = _NEVER,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Replaces the signing key with a new key that has the same scope and expiry.

        If the old key was the client's default signer, the client switches to the new one. A key
        can be rotated only once.

        Args:
            key: The new key, which signs a proof of possession.
            overlap_until_ns: When the old key stops working, in Unix nanoseconds. 0 revokes it
                immediately.
            signer: The key to replace.
            deadline_s: Timeout in seconds.

        Raises:
            AlreadyExists: The new key is already registered.
            HoldRefused: `overlap_until_ns` is in the past (EXPIRY_INVALID).
            KeyRefused: The old key was already rotated, or its scope does not allow rotation.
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
        """Revokes a key, effective from the ledger's next record.

        Keys that replaced it by rotation are also revoked, except for the signing key.

        Args:
            public_key: The 32-byte public key to revoke.
            principal: The key's principal, when revoking another operator's key. Not needed for the
                signer's own keys or for a genesis operator's.
            signer: An OWNER key of the principal, or the key itself.
            deadline_s: Timeout in seconds.

        Returns:
            The receipt. An operator's key is revoked once `missing_signatures` more operators have
            signed. See `client.orders`.

        Raises:
            KeyNotFound: The key is not registered to the principal.
            KeyRefused: The key is already revoked, or is the last OWNER key.
            RecoveryRefused: The key started a pending recovery. Use `veto` instead.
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
        """Makes a SPEND key the child of another key, so that the parent's spending limits also
        apply to the child.

        Killing the parent also revokes the child. Requires an OWNER key, but a SPEND key can move
        its own descendants further down.

        Args:
            key: The child key, already registered with `add`.
            parent: The parent key, or None to detach `key` from its parent.
            signer: Signs the record.
            deadline_s: Timeout in seconds.

        Raises:
            KeyNotFound: A key is not a SPEND key of the signer's principal.
            DelegationInvalid: The key would be its own ancestor, or have more than four.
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
        """Immediately revokes a SPEND key and all keys delegated under it.

        Holds that these keys created stay open.

        Args:
            key: The SPEND key to revoke.
            signer: An OWNER key, or an ancestor of `key`.
            deadline_s: Timeout in seconds.

        Raises:
            KeyNotFound: The key is not a SPEND key of the signer's principal.
            KeyRefused: All of these keys are already revoked.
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
        """Starts a key recovery, which replaces all OWNER keys with a new one.

        The recovery takes effect after `delay_ns`, unless an OWNER key vetoes it.

        Args:
            key: The new OWNER key, which signs a proof of possession.
            delay_ns: The veto period, from 72 hours to 30 days.
            signer: A RECOVERY key of the principal.
            deadline_s: Timeout in seconds.

        Raises:
            AlreadyExists: The key is already registered or announced.
            RecoveryRefused: Another recovery is pending for the principal.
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
        """Cancels a pending key recovery and revokes the RECOVERY key that started it.

        Args:
            key: The announced key, as returned by `pending_recovery`.
            signer: An OWNER key of the principal.
            deadline_s: Timeout in seconds.

        Raises:
            RecoveryRefused: No recovery is pending for this key, or the veto period is over.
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
        """Returns a principal's pending key recovery, or None.

        The result gives the new key and when it takes effect. Owners should poll this more often
        than the minimum delay, and veto any recovery that they did not start.

        Args:
            principal: Defaults to the principal of the key that signs the request.
            stale: Whether to accept one node's possibly outdated response.
            at_least_sequence: Wait until the node has applied this sequence number.
            signer: Signs the request. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds.

        Raises:
            ConfigurationError: No principal was given, and the key's principal is unknown.
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        options = ledger_pb2.ReadOptions(stale=stale, at_least_sequence=at_least_sequence)
        answer = await self._connection.spending_limits(principal, options, signer, deadline_s)
        return next(iter(answer.recoveries), None)


def _as_of(row: KeyRow, sequence: int) -> KeyRow:
    """Returns a key's row with the status that it had at `sequence`."""
    if row.revoked_at <= sequence:
        return row
    return replace(row, status=KeyStatus.ACTIVE, revoked_at=SequenceNumber(0))
