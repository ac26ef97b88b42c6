"""Finds the claims that stop customers' calls, and the refunds that the ledger has refused."""

from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial

from tallystick import AccessDenied, AsyncClient, ClaimRow, HoldId
from tallystick_gateway import limits
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.customers.claims import Claims, Step
from tallystick_gateway.hub.registry import Provider, ProviderRegistry
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import customers
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.top_up.diagnosis import owner_option


class ClaimCheck:
    def __init__(
        self,
        client: AsyncClient,
        database: AsyncDatabase,
        providers: ProviderRegistry,
        claims: Claims,
        settings: Settings,
    ) -> None:
        self._client = client
        self._database = database
        self._providers = providers
        self._claims = claims
        self._settings = settings
        self._amounts = AmountFormat(client, settings.unit)
        # Returns the value of `-k` for the seller's OWNER key, for the commands in the advice.
        self._owner = partial(owner_option, settings, providers.own.payee.signer.principal)

    async def problems(self) -> AsyncIterator[Problem]:
        """Yields a problem for each refused refund, and then for a limited number of open claims.

        The seller's own claims come first, so that no joined provider can crowd them out. The rest
        of each provider's claims are summed up in one problem.
        """
        claims, max_claims = self._claims, limits.MAX_LISTED_PROBLEMS
        await claims.refresh()
        for (hold, step), refusal in [*claims.refusals.items()]:
            # A refused waiver or payment leaves its claim open, and is reported with that below.
            if step is Step.REFUND and (late := claims.unsettled.get(hold)):
                by_account = await self._customers([late.payer])
                yield ProblemKind.REFUND_REFUSED.of(
                    customer=by_account[late.payer].name if by_account else late.payer.hex(),
                    amount=self._amounts.format(refusal.amount),
                    receipt=refusal.receipt,
                    reason=refusal.reason,
                    owner=self._owner(),
                )
        for provider in (each for each in self._providers if not each.is_removed):
            rows = await self._open_claims(provider)
            by_account = await self._customers([each.payer_account for each in rows])
            # A joined provider's account can also have claims from its other business.
            rows = [x for x in rows if provider.payee.is_own or x.payer_account in by_account]
            listed, left_out = rows[:max_claims], rows[max_claims:]
            max_claims -= len(listed)
            for row in listed:
                yield self._describe(row, provider, by_account.get(row.payer_account))
            if left_out:
                yield self._summarize(left_out, provider)

    def _summarize(self, rows: list[ClaimRow], provider: Provider) -> Problem:
        amount, settings = self._amounts.format(sum(each.rest for each in rows)), self._settings
        values = {"count": f"{len(rows):,}", "amount": amount}
        if not provider.payee.is_own:
            return ProblemKind.PROVIDER_CLAIMS_LEFT_OUT.of(**values, provider=provider.name)
        return ProblemKind.CLAIMS_LEFT_OUT.of(**values, file=settings.file(settings.key).resolve())

    async def _customers(self, accounts: list[bytes]) -> dict[bytes, Customer]:
        find = partial(customers.find_all, self._database.blocking, map(bytes.hex, accounts))
        found = await self._database.run(find) if accounts else {}
        return {each.id: each for each in found.values()}

    async def _open_claims(self, provider: Provider) -> list[ClaimRow]:
        """Returns a provider's open claims, except new ones that a worker may be about to end."""
        payee = provider.payee
        # A joined provider leaves the hub by revoking the hub's key, so AccessDenied is no fault
        # there. For the gateway's own key it is a fault, and is raised.
        with suppress(*(() if payee.is_own else (AccessDenied,))):
            return [
                row
                for row in await self._client.claims(signer=payee.signer)
                if row.is_open and row.payee_account == payee.account
                if not self._claims.is_new(row)
            ]
        return []

    def _describe(self, row: ClaimRow, provider: Provider, customer: Customer | None) -> Problem:
        """Returns the problem for an open claim, whose kind depends on who can end the claim."""
        hold = HoldId(row.claim)
        values = {
            "claim": hold.hex(),
            "customer": customer.name if customer else row.payer_account.hex(),
            "amount": self._amounts.format(row.rest),
            "provider": provider.name,
        }
        if refusal := self._claims.refusals.get((hold, Step.WAIVE)):
            return ProblemKind.WAIVER_REFUSED.of(
                **values, reason=refusal.reason, owner=self._owner()
            )
        late = self._claims.unsettled.get(hold)
        is_refused = (hold, Step.PAY) in self._claims.refusals
        # The gateway pays its own late capture's claim once a managed customer has the funds. It
        # does not if the claim's amount has changed, because the provider has then captured more.
        if late and late.owed == row.amount and customer and customer.is_managed and not is_refused:
            return ProblemKind.CLAIM_AWAITS_FUNDS.of(**values)
        if provider.payee.is_own:
            return ProblemKind.CLAIM_OPEN.of(**values, owner=self._owner())
        return ProblemKind.PROVIDER_CLAIM_OPEN.of(**values)
