"""Grants: `client.grants`.

    share = Decimal("0.4")
    grant = await client.grants.make(pool, company, 500 * 10**9, ratio=share, ends_in_s=30 * DAY_S)

A grant uses a sponsor's funds to pay a share of the grantee's holds and metered usage that match
its restrictions. It applies automatically, and the effects of a RESERVE show what it paid. Its
balance is in an account that has the grant's ID and belongs to the sponsor.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from decimal import Decimal
from typing import Self

from tallystick import limits
from tallystick.base.repeated_requests import first_result
from tallystick.building.draft import build, require_amount
from tallystick.building.references import Reference, resolve_reference
from tallystick.errors import InvalidArgument, ReferenceUsed
from tallystick.keys.keyfile import Signer
from tallystick.resources.list_base import Listing
from tallystick.results import Created, Receipt
from tallystick.texts.id_resolution import Party
from tallystick.transport.nodes import GET_GRANTS
from tallystick_ledger.encoding.binary_layout import Layout, id_at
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
    """A grant's terms and the account that holds its funds.

    Attributes:
        terms: The grantee, the restrictions and the expiry.
        account: The sponsor-owned account that holds the funds.
    """

    LAYOUT = Layout(GrantRow.LAYOUT.size + AccountRow.LAYOUT.size, grant=id_at(0))

    terms: GrantRow
    account: AccountRow

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Decodes a grant's state row, followed by the row of the account that holds its funds.

        Raises:
            RowError: The data is invalid.
        """
        middle = GrantRow.LAYOUT.size
        return cls(GrantRow.decode(data[:middle]), AccountRow.decode(data[middle:]))

    @property
    def grant(self) -> GrantId:
        """The grant's ID."""
        return self.terms.grant

    @property
    def sponsor(self) -> PrincipalId:
        """The principal that funds the grant."""
        return self.account.owner

    @property
    def left(self) -> int:
        """The amount still available, or 0 if the grant has ended."""
        return self.account.available if self.terms.is_open else 0

    @property
    def held(self) -> int:
        """The amount currently reserved by holds."""
        return self.account.debits_pending


class Grants(
    Listing[GrantState],
    read=(GrantState, GET_GRANTS, ledger_pb2.GetGrantsRequest),
    lists="the grants that a principal gave or received, including recently ended ones",
):
    """Creates, lists and revokes grants, which subsidize another principal's usage."""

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
        reference: Reference = 0,
        idempotency_key: Reference | None = None,
        replay: bool = False,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Created[GrantId]:
        """Creates a grant that pays a share of the grantee's usage.

        The grant pays `ratio` of each charge, up to what it has reserved of the hold. It never pays
        for overruns.

        Requires an OWNER key of the pool's owner.

        Args:
            pool: The account that funds the grant and receives any remainder.
            grantee: The principal whose holds and usage are subsidized. It is never paid directly.
            amount: The total, in the minor units of the pool's unit.
            ends_in_s: Seconds until the grant expires, from 1 second to 1,100 days.
            ratio: The share of each hold to reserve: above 0 and at most 1, with up to six
                decimals.
            cap: The maximum to reserve per hold, or 0 for no cap.
            priority: Grants with a lower number pay first. Ties go to the earliest expiry.
            providers: The ID of a list of principals, which are the only allowed payees.
            models: The ID of a list of models. Only charges priced by a rate card for these
                qualify.
            regions: The ID of a list of regions, which restricts charges in the same way.
            registrar: A principal that declares related parties. The grant does not pay payees
                related to the grantee.
            exclusivity: A 16-byte tag that no other open grant to this grantee may share.
            reference: Your own ID for the grant: a string, or an integer below 2**128.
            idempotency_key: A reference that this principal cannot reuse, by default for 100 days.
                See `client.status()`.
            replay: Whether the same request returns the first grant instead of raising.
            signer: The sponsor's signer.
            deadline_s: Timeout in seconds.

        Returns:
            The grant's ID, which is also its account's ID.

        Raises:
            AccountNotFound: The pool is not the signer's.
            PrincipalNotFound: The grantee or the registrar does not exist.
            ListNotFound: A list does not exist.
            AccountRefused: The pool is frozen, closed, or not an ordinary account.
            GrantRefused: Another open grant has this exclusivity tag, or the grantee is the
                registrar.
            HoldRefused: The expiry is too soon or too late.
            CapExceeded: The grantee has 64 open grants, or the signer has too many accounts.
            InsufficientFunds: The pool's balance is too low.
            FundsHeld: The balance is sufficient, but part of it is on hold.
            ReferenceUsed: The idempotency key was already used. See its `same_request`.
        """
        resolved = resolve_reference(reference, idempotency_key, replay)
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
            resolved.number,
            resolved.is_key,
        )
        try:
            return await self._connection.create(GrantId, record, signer, deadline_s)
        except ReferenceUsed as error:
            first = first_result(error, resolved)
        return Created(GrantId(first.id), first.receipt)

    async def claw_back(
        self,
        grant: GrantId | str,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Ends a grant, and returns the funds that are not on hold to the account that funded it.

        Requires an OWNER key. Funds on hold can still be captured, and otherwise return when the
        hold closes.

        Args:
            grant: The grant's ID.
            signer: The sponsor or the grantee.
            deadline_s: Timeout in seconds.

        Raises:
            GrantNotFound: The grant does not exist, or the signer is not a party to it.
            GrantRefused: The grant has already ended, or the signer may not end it.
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
        """Registers a list of IDs that restricts a grant's providers, models or regions.

        Lists are permanent. Requires an OWNER key.

        Args:
            ids: 1 to 256 principal or name IDs, in any order. Duplicates are ignored.
            signer: The list's owner.
            deadline_s: Timeout in seconds.

        Returns:
            The list's ID.

        Raises:
            CapExceeded: The signer already has 64 lists.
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
        """Declares that two principals are related parties, or withdraws the declaration.

        Grants that name the signer as registrar do not subsidize purchases between related
        principals. Existing holds are unaffected. Requires an OWNER key.

        Args:
            first: One of the principals.
            second: The other principal. The order does not matter.
            related: True to declare the relation, or False to withdraw it.
            signer: The registrar, which must not be either principal.
            deadline_s: Timeout in seconds.

        Raises:
            PrincipalNotFound: A principal does not exist.
            AlreadyExists: The signer has already declared this relation.
            RelationNotFound: The signer has not declared this relation.
            GrantRefused: The signer is one of the two principals.
            CapExceeded: The signer has declared too many relations.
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
            f"Invalid ratio: {ratio}.",
            advice="Expected a number above 0 and at most 1, with up to six decimals.",
        )
    return int(parts)
