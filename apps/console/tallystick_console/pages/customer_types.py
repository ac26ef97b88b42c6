"""Finds out how customers pay at present, from their accounts and grants on the ledger."""

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import Self

from tallystick import AccessDenied, AccountFlags, AccountRow, PrincipalId
from tallystick_console.console import ConsoleContext
from tallystick_gateway.billing.grants import Grant, is_trial, read_grants, usable_grants


class CustomerType(StrEnum):
    PREPAID = "prepaid"
    ON_CREDIT = "on_credit"
    ON_TRIAL = "on_trial"
    UNKNOWN = "unknown"  # no key of the gateway can read the account


@dataclass(frozen=True, slots=True)
class Standing:
    """A customer's account, its usable grants, and what is left of those that are trials."""

    account: AccountRow | None = None
    grants: tuple[Grant, ...] = ()
    trial_credit: int = 0

    @classmethod
    def of(cls, account: AccountRow, grants: Iterable[Grant], seller: PrincipalId) -> Self:
        grants = tuple(grants)
        trials = (each.state for each in grants if is_trial(each.state, seller))
        return cls(account, grants, sum(each.left + each.held for each in trials))

    @property
    def is_closed(self) -> bool:
        return self.account is not None and AccountFlags.CLOSED in self.account.flags

    @property
    def available(self) -> int:
        """A closed account keeps its credit limit, but cannot use it."""
        return 0 if self.account is None or self.is_closed else self.account.available

    @property
    def type(self) -> CustomerType:
        """The payment type. A credit limit outranks a trial, because it allows a debt."""
        if self.account is None:
            return CustomerType.UNKNOWN
        if self.account.credit_limit:
            return CustomerType.ON_CREDIT
        return CustomerType.ON_TRIAL if self.trial_credit else CustomerType.PREPAID


def read_open_claims(console: ConsoleContext) -> Counter[bytes]:
    """Returns what each account owes the gateway's providers in open claims.

    The providers' keys read them, so this also covers the accounts that the gateway cannot read.
    """
    owed = Counter[bytes]()
    for account, provider in console.providers().items():
        with suppress(AccessDenied):  # it has left
            for claim in console.ledger.claims(signer=provider.payee.signer):
                if claim.is_open and claim.payee_account == account:
                    owed[claim.payer_account] += claim.rest
    return owed


def read_standings(
    console: ConsoleContext, accounts: Mapping[bytes, AccountRow]
) -> dict[bytes, Standing]:
    """Returns each account's standing, which is empty if no key of the gateway can read it.

    Each account's grants take a request, and all requests are sent at once.
    """
    payers, providers = console.lookup.readers(accounts), console.providers()
    sellers = [each.payee.signer.principal for each in providers.values()]
    # A grant for any of the providers is usable, but only the seller sponsors trials.
    seller = providers[console.account].payee.signer.principal

    async def read_one(account: AccountRow) -> Standing:
        """Reads the account's grants with the first of the customer's keys that still works."""
        for signer in (x.signer for x in payers if x.account == account.account and x.signer):
            with suppress(AccessDenied):  # the customer has revoked this key
                grants = await read_grants(console.async_ledger, signer)
                return Standing.of(account, usable_grants(grants, account, sellers), seller)
        return Standing()

    async def read_all() -> list[Standing]:
        return await asyncio.gather(*map(read_one, accounts.values()))

    return dict(zip(accounts, console.run(read_all()), strict=True))
