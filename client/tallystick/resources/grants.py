"""`client.grants`: subsidies, the lists that restrict them, and relations between principals.

share = Decimal("0.4")
grant = await client.grants.make(pool, company, 500 * 10**9, ratio=share, ends_in_s=30 * DAY_S)

A grant is money of a sponsor. It pays a share of whatever its grantee reserves or meters, if its
earmarks fit. The grantee need not name it; the effects of a RESERVE show what the grant paid. The
rest can be read as an account, which has the grant's id and belongs to the sponsor.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from decimal import Decimal
from typing import Self

from tallystick import limits
from tallystick.building.draft import build, require_amount
from tallystick.building.references import reference_number, resolve_idempotency_key
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.resources.listing import Listing
from tallystick.results import Created, Receipt
from tallystick.texts.named_ids import Party
from tallystick.transport.nodes import GET_GRANTS
from tallystick_ledger.encoding.layout import Layout, id_at
from tallystick_ledger.ids import NO_ID, AccountId, GrantId, ListId, PrincipalId
from tallystick_ledger.limits import RATIO_UNITS
from tallystick_ledger.records import ClawBack, Grant, List, Relation, RelationOperation
from tallystick_ledger.state_rows import AccountRow, GrantRow
from tallystick_proto.v1 import ledger_pb2

_ALL = Decimal(1)
_ANY = ListId(NO_ID)
_NOBODY = PrincipalId(NO_ID)


@dataclass(frozen=True, slots=True)
class GrantState:
    """A grant as the ledger has it.

    Attributes:
        terms: Who gets it, what it pays for, and until when.
        account: Holds its money; belongs to the sponsor.
    """

    LAYOUT = Layout(GrantRow.LAYOUT.size + AccountRow.LAYOUT.size, grant=id_at(0))

    terms: GrantRow
    account: AccountRow

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Reads a grant and its account, back to back.

        Raises:
            RowError: They are none.
        """
        middle = GrantRow.LAYOUT.size
        return cls(GrantRow.decode(data[:middle]), AccountRow.decode(data[middle:]))

    @property
    def grant(self) -> GrantId:
        """Its id."""
        return self.terms.grant

    @property
    def sponsor(self) -> PrincipalId:
        """The principal that gave it."""
        return self.account.owner

    @property
    def left(self) -> int:
        """How much is left for new holds."""
        return self.account.available if self.terms.is_open else 0

    @property
    def held(self) -> int:
        """How much is on hold."""
        return self.account.debits_pending


class Grants(
    Listing[GrantState],
    read=(GrantState, GET_GRANTS, ledger_pb2.GetGrantsRequest),
    lists="the grants by and to a principal, with the ended ones that the ledger remembers",
):
    """Makes, lists and ends grants, and states relations."""

    def _rows_per_page(self) -> int:
        return limits.GRANTS_PER_PAGE

    async def make(
        self,
        pool: AccountId | str,
        grantee: Party,
        amount: int,
        *,
        ends_in_s: float,
        ratio: Decimal = _ALL,
        cap: int = 0,
        priority: int = 0,
        providers: ListId | str = _ANY,
        models: ListId | str = _ANY,
        regions: ListId | str = _ANY,
        registrar: Party = _NOBODY,
        exclusivity: bytes = NO_ID,
        reference: int | str = 0,
        unique: bool = False,
        idempotency_key: int | str | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Created[GrantId]:
        """Sets money aside for a principal. Signed by an OWNER key of the pool's owner.

        Args:
            pool: The account that gives the money, and gets back what is left.
            grantee: The principal whose holds and usage it pays for; it never pays the grantee.
            amount: In the smallest step of the pool's unit.
            ends_in_s: When it expires, seconds from now: 1 s to 1,100 days.
            ratio: The share of each charge that it pays: above 0, at most 1, in millionths.
            cap: The most that it pays of one charge; 0 for no cap.
            priority: Grants with a lower number pay first; then those that end first.
            providers: A list of principals: it pays only these.
            models: A list of model names: it pays only for these, at charges that a card prices.
            regions: A list of region names, likewise.
            registrar: The principal whose statements keep it from paying relations of the grantee.
            exclusivity: 16 bytes that no other open grant to the grantee may have.
            reference: Your own id, a text or a number below 2**128.
            unique: Makes `reference` the idempotency key.
            idempotency_key: A reference that this principal cannot use again; for 100 days, unless
                `client.status()` says otherwise.
            signer: The sponsor.
            deadline_s: When to give up.

        Returns:
            The grant's id, which is also that of its account.

        Raises:
            AccountNotFound: The pool is not the signer's.
            PrincipalNotFound: There is no such grantee or registrar.
            ListNotFound: There is no such list.
            AccountRefused: The pool is frozen, closed, or not an ordinary account.
            GrantRefused: Another open grant has the exclusivity, or the grantee is the registrar.
            HoldRefused: It would end too soon or too late.
            CapExceeded: The grantee has 64 open grants, or the signer too many accounts.
            InsufficientFunds: The pool's balance is too low.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            ReferenceUsed: The idempotency key was used before.
        """
        reference, unique = resolve_idempotency_key(idempotency_key, reference, unique)
        record = build(
            Grant,
            self._ids.account(pool),
            self._ids.principal(grantee),
            require_amount(amount),
            self._connection.time_in(ends_in_s),
            _millionths(ratio),
            priority,
            require_amount(cap),
            self._ids.plain(ListId, providers),
            self._ids.plain(ListId, models),
            self._ids.plain(ListId, regions),
            self._ids.principal(registrar),
            exclusivity,
            reference_number(reference),
            unique,
        )
        return await self._connection.create(GrantId, record, signer, deadline_s)

    async def claw_back(
        self,
        grant: GrantId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Ends a grant: what is not on hold goes back to its pool. Signed by an OWNER key.

        What is on hold can still be captured, and otherwise goes back when its hold ends.

        Args:
            grant: The grant.
            signer: The sponsor or the grantee. (The sponsor, on a ledger that follows version 1 of
                the rules.)
            deadline_s: When to give up.

        Raises:
            GrantNotFound: There is no such grant by or to the signer.
            GrantRefused: It has ended, or the signer may not end it.
        """
        grant = self._ids.plain(GrantId, grant)
        return await self._connection.send(build(ClawBack, grant), signer, deadline_s)

    async def make_list(
        self,
        ids: Iterable[bytes],
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Created[ListId]:
        """Registers a set of ids for good. Signed by an OWNER key.

        Args:
            ids: 1 to 256 principals or names, in any order; repeated ones count once.
            signer: The owner of the list.
            deadline_s: When to give up.

        Returns:
            The list's id.

        Raises:
            CapExceeded: The signer has 64 lists.
        """
        record = build(List, tuple(sorted(set(ids))))
        return await self._connection.create(ListId, record, signer, deadline_s)

    async def relate(
        self,
        first: Party,
        second: Party,
        *,
        related: bool = True,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """States that two principals are related, or no longer are. Signed by a registrar's OWNER.

        Grants that name this registrar then pay neither of the two for what the other one sells.
        Existing holds do not change.

        Args:
            first: A principal.
            second: Another; their order does not matter.
            related: Whether they are related from now on.
            signer: The registrar; neither of the two.
            deadline_s: When to give up.

        Raises:
            PrincipalNotFound: There is no such principal.
            AlreadyExists: The signer has already stated this relation.
            RelationNotFound: The signer states no such relation.
            GrantRefused: The signer is one of them.
            CapExceeded: The signer states too many relations.
        """
        first = self._ids.principal(first)
        second = self._ids.principal(second)
        operation = RelationOperation.STATE if related else RelationOperation.END
        lower, higher = sorted((first, second))
        record = build(Relation, operation, lower, higher)
        return await self._connection.send(record, signer, deadline_s)


def _millionths(ratio: Decimal) -> int:
    parts = ratio * RATIO_UNITS
    if not 0 < parts <= RATIO_UNITS or parts != int(parts):
        raise InvalidArgument(
            f"{ratio} is no valid ratio.",
            advice="Use one above 0, at most 1, with at most six decimals.",
        )
    return int(parts)
