"""`client.limits`: bounds what is spent.

await client.limits.set(LimitOf.key(agent), "usd", 5_000)             # a day

A limit is of a key, an account, a principal, or of what one payee keeps on hold; it counts over a
day or a month, in UTC or in a zone of the ledger's, or for good. See docs/guides/limits.md.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Self, TypeVar

from tallystick.building.draft import build, require_amount
from tallystick.keys.keyfile import Signer
from tallystick.resources.base import Resource
from tallystick.results import Receipt
from tallystick.texts.named_ids import NamedIds
from tallystick_ledger.ids import NO_ID, AccountId, PrincipalId, PublicKey, UnitId, ZoneId
from tallystick_ledger.records import Limit, LimitOperation, LimitTarget, LimitWindow
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import LimitRow
from tallystick_ledger.zones import zone_id
from tallystick_proto.v1 import ledger_pb2

UTC = "UTC"
_Id = TypeVar("_Id", bound=bytes)


@dataclass(frozen=True, slots=True)
class LimitOf:
    """Whose spending a limit bounds: make one by `key`, `account`, `principal` or `payee`.

    Attributes:
        target: Which of them.
        subject: 32 bytes, as in the record; empty where `named` says it.
        named: Ids as texts, or names of the client's address book, which the client looks up.
    """

    target: LimitTarget
    subject: bytes
    named: tuple[bytes | str, ...] = ()

    @classmethod
    def key(cls, public_key: PublicKey | str) -> Self:
        """Limits a SPEND key, the keys that replaced it, and all keys under it.

        For a METER key, it limits refunds. (Not with version 1 of the rules.)
        """
        return cls._of(LimitTarget.KEY, public_key)

    @classmethod
    def account(cls, account: AccountId | str) -> Self:
        """Limits what is spent from an account."""
        return cls._of(LimitTarget.ACCOUNT, account)

    @classmethod
    def principal(cls, principal: PrincipalId | str) -> Self:
        """Limits what a principal spends in a unit."""
        return cls._of(LimitTarget.PRINCIPAL, principal)

    @classmethod
    def payee(cls, payer_account: AccountId | str, payee_account: AccountId | str) -> Self:
        """Limits how much of an account one payee has on hold; the window is HELD."""
        return cls._of(LimitTarget.PAYEE, payer_account, payee_account)

    def resolve(self, ids: NamedIds) -> Self:
        """Returns the same with its subject, which names may stand for.

        Raises:
            InvalidArgument: A text is no id, and no name in the address book.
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
    def _of(cls, target: LimitTarget, *named: bytes | str) -> Self:
        ids = [each for each in named if isinstance(each, bytes)]
        if len(ids) == len(named):
            return cls(target, _subject(target, ids))
        return cls(target, b"", named)


class Limits(Resource):
    """Limits of a principal, its keys and accounts."""

    async def __call__(
        self,
        principal: PrincipalId | str | None = None,
        *,
        stale: bool = False,
        at_least_sequence: int = 0,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[LimitRow]:
        """Lists the limits of a principal, its keys and its accounts.

        After its window has ended, a row counts nothing: see `LimitRow.used_at`.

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
        return answer.limits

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
        """Sets a limit, or another amount or zone of one. Signed by OWNER; SPEND only narrows.

        A new limit counts from now on. One that is there keeps what it has counted and the end of
        its window.

        Args:
            of: Whose spending.
            unit: What it counts.
            amount: The most in one window, in the unit's smallest step; 0 for nothing at all.
            window: A day, a month, or for good; HELD for a payee.
            zone: Whose days and months, such as Asia/Shanghai, if an operator has published it.
            signer: Who signs.
            deadline_s: When to give up.

        Raises:
            KeyNotFound, AccountNotFound, UnitNotFound: There is no such object of the signer.
            ZoneRefused: No such zone, or its table does not reach to the end of the window.
            LimitWidened: A SPEND key signs, and it would be more than before.
            CapExceeded: The principal has too many limits.
        """
        of, unit = of.resolve(self._ids), self._ids.unit(unit)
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
        """Removes a limit, if there is one. Signed by an OWNER key.

        Args:
            of: Whose spending.
            unit: What it counts.
            window: As it was set.
            signer: Who signs.
            deadline_s: When to give up.

        Raises:
            KeyNotFound, AccountNotFound, UnitNotFound: As `set`.
            LimitWidened: A SPEND key signs.
        """
        of, unit = of.resolve(self._ids), self._ids.unit(unit)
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
