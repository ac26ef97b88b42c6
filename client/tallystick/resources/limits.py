"""Spending limits: `client.limits`.

    await client.limits.set(LimitOf.key(agent), "usd", 5_000)             # per day

A limit applies to a key, an account, a principal, or one payee's holds. Its window is a day, a
month or all time, in UTC or in a time zone published on the ledger. See docs/guides/keys.md.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Self, TypeVar

from tallystick.building.draft import build, require_amount
from tallystick.keys.keyfile import Signer
from tallystick.resources.base import Resource
from tallystick.resources.confirmed_reads import resolve_unit
from tallystick.results import Receipt
from tallystick.texts.id_resolution import NamedIds
from tallystick_ledger.ids import NO_ID, AccountId, PrincipalId, PublicKey, UnitId, ZoneId
from tallystick_ledger.records import Limit, LimitOperation, LimitTarget, LimitWindow
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import LimitRow
from tallystick_ledger.time_zones import zone_id
from tallystick_proto.v1 import ledger_pb2

UTC = "UTC"
_Id = TypeVar("_Id", bound=bytes)


@dataclass(frozen=True, slots=True)
class LimitOf:
    """The target of a spending limit: a key, an account, a principal or a payee.

    Create one with `key`, `account`, `principal` or `payee`.

    Attributes:
        target: The kind of target.
        subject: The target's 32-byte encoding, or empty if `named` is not yet resolved.
        named: Hex IDs or address book names for the client to resolve.
    """

    target: LimitTarget
    subject: bytes
    named: tuple[bytes | str, ...] = ()

    @classmethod
    def key(cls, public_key: PublicKey | str) -> Self:
        """Applies the limit to a SPEND key, the keys that replace it by rotation, and the keys
        delegated under it.

        For a METER key, the limit applies to refunds.
        """
        return cls._for_target(LimitTarget.KEY, public_key)

    @classmethod
    def account(cls, account: AccountId | str) -> Self:
        """Applies the limit to the spending from one account."""
        return cls._for_target(LimitTarget.ACCOUNT, account)

    @classmethod
    def principal(cls, principal: PrincipalId | str) -> Self:
        """Applies the limit to a principal's total spending in a unit."""
        return cls._for_target(LimitTarget.PRINCIPAL, principal)

    @classmethod
    def payee(cls, payer_account: AccountId | str, payee_account: AccountId | str) -> Self:
        """Applies the limit to the funds of one account that are on hold for one payee. The limit's
        window must be HELD.
        """
        return cls._for_target(LimitTarget.PAYEE, payer_account, payee_account)

    def resolve(self, ids: NamedIds) -> Self:
        """Returns a copy with address book names resolved to IDs.

        Raises:
            InvalidArgument: A string is neither an ID nor a name in the address book.
        """
        if not self.named:
            return self
        if self.target is LimitTarget.KEY:
            found: list[bytes] = [ids.plain(bytes, each) for each in self.named]
        elif self.target is LimitTarget.PRINCIPAL:
            found = [ids.principal(_as(PrincipalId, each)) for each in self.named]
        else:
            found = [ids.account(_as(AccountId, each)) for each in self.named]
        return type(self)(self.target, _subject(self.target, found))

    @classmethod
    def _for_target(cls, target: LimitTarget, *named: bytes | str) -> Self:
        ids = [each for each in named if isinstance(each, bytes)]
        if len(ids) == len(named):
            return cls(target, _subject(target, ids))
        return cls(target, b"", named)


class Limits(Resource):
    """Lists, sets and removes spending limits."""

    async def __call__(
        self,
        principal: PrincipalId | str | None = None,
        *,
        stale: bool = False,
        at_least_sequence: int = 0,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[LimitRow]:
        """Lists the spending limits of a principal, its keys and its accounts.

        A row's usage no longer counts once its window has ended. See `LimitRow.used_at`.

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
        return answer.limits

    async def of_key(
        self, *, signer: Signer | None = None, deadline_s: float | None = None
    ) -> dict[LimitRow, int]:
        """Returns the limits on a key, on the keys that it is delegated under, and on its principal
        and accounts.

        Args:
            signer: The key. Defaults to the client's signer.
            deadline_s: Timeout in seconds.

        Returns:
            Each limit, with the number of delegations between the key and the limit's key, as in
            `LimitExceeded.above`.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        own = self._connection.signers.get(signer)
        request = ledger_pb2.GetLimitsRequest(principal=own.principal, of_signing_key=True)
        asking = self._connection.read_context(own, deadline_s)
        answer = await self._connection.reader.limits(request, *asking)
        above = {key: level for level, key in enumerate(answer.chains)}
        return {
            row: above.get(row.subject, 0)
            for row in answer.limits
            if row.target is not LimitTarget.KEY or row.subject in above
        }

    async def _delegation_chain(self, signer: Signer) -> tuple[bytes, ...]:
        """Returns the first key of a key's rotation chain, and then those of its ancestors."""
        request = ledger_pb2.GetLimitsRequest(of_signing_key=True)
        context = self._connection.read_context(signer, None)
        return (await self._connection.reader.limits(request, *context)).chains

    async def set(
        self,
        of: LimitOf,
        unit: UnitId | str,
        amount: int,
        window: LimitWindow = LimitWindow.DAY,
        *,
        zone: str = UTC,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Creates a spending limit, or changes its amount or time zone.

        A new limit counts spending from now on. An existing one keeps its usage and the end of its
        current window. A key with limits spends only in their units.

        Args:
            of: The limit's target.
            unit: The unit that the limit counts.
            amount: The maximum per window, in minor units. 0 blocks all spending.
            window: DAY, MONTH or TOTAL, or HELD for a payee.
            zone: The time zone, such as Asia/Shanghai. An operator must have published it.
            signer: An OWNER key. A SPEND key can only tighten a limit.
            deadline_s: Timeout in seconds.

        Raises:
            KeyNotFound, AccountNotFound, UnitNotFound: The object is missing or not the signer's.
            ZoneRefused: The zone is not published, or its table ends before the window does.
            LimitWidened: A SPEND key tried to raise the limit.
            CapExceeded: The principal has too many limits.
        """
        of = of.resolve(self._ids)
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        where = ZoneId(NO_ID) if zone == UTC else zone_id(self._connection.ledger_id, zone)
        record = build(Limit, of.target, window, of.subject, unit, require_amount(amount), where)
        return await self._connection.send(record, signer, deadline_s)

    async def end(
        self,
        of: LimitOf,
        unit: UnitId | str,
        window: LimitWindow = LimitWindow.DAY,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Removes a spending limit, if it exists.

        Args:
            of: The limit's target.
            unit: The unit that the limit counts.
            window: The limit's window.
            signer: An OWNER key.
            deadline_s: Timeout in seconds.

        Raises:
            KeyNotFound, AccountNotFound, UnitNotFound: See `set`.
            LimitWidened: The signer is a SPEND key.
        """
        of = of.resolve(self._ids)
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        operation = LimitOperation.END
        record = build(Limit, of.target, window, of.subject, unit, operation=operation)
        return await self._connection.send(record, signer, deadline_s)


def _as(kind: Callable[[bytes], _Id], value: bytes | str) -> _Id | str:
    return value if isinstance(value, str) else kind(value)


def _subject(target: LimitTarget, ids: list[bytes]) -> bytes:
    if target is LimitTarget.KEY:
        return Limit.of_key(PublicKey(ids[0]))
    if target is LimitTarget.PAYEE:
        return Limit.of_pair(AccountId(ids[0]), AccountId(ids[1]))
    return Limit.of_one(AccountId(ids[0]))
