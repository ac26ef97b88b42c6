"""A period's sales: of all providers for the seller, and a provider's own for that provider."""

from typing import Final

from starlette.responses import Response

from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.provider_states import read_provider_states
from tallystick_console.pages.summaries import Sales, build_chart, chart_period
from tallystick_console.web.site import PageRequest, Pages, Period, Viewer
from tallystick_console.web.text import translatable
from tallystick_gateway.store import status
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.providers import ProviderStore

PAGES: Final = Pages[ConsoleContext]()


@PAGES.get("/revenue", Role.SELLER, menu=translatable("Revenue"))
def revenue(console: ConsoleContext, visit: PageRequest) -> Response:
    console.follower.refresh()
    period = chart_period(visit)
    sales = Sales(console, visit, period, _rates(console, visit.who))
    largest = sales.top_customers(limits.TOP_ROWS)
    values = _shared_values(console, visit, period, sales)
    top = largest()
    names = console.customer_names(visit.who, top)
    return visit.render("revenue", **values, customers=top, customer_names=names)


@PAGES.get("/earnings", Role.PROVIDER, menu=translatable("Earnings"))
def earnings(console: ConsoleContext, visit: PageRequest) -> Response:
    ((account, provider),) = console.visible_providers(visit.who).items()
    database, signer = console.database, provider.payee.signer
    console.follower.refresh()
    members = ProviderStore(database).all() if provider.member else []
    member = next((each for each in members if each.file.account_id == account), None)
    period = chart_period(visit)
    sales = Sales(console, visit, period, _rates(console, visit.who))
    return visit.render(
        "earnings",
        **_shared_values(console, visit, period, sales),
        account=visit.attempt(lambda: console.ledger.accounts.get(account, signer=signer)),
        member=member,
        state=read_provider_states(database).get(provider.name),
        overpaid=member and console.overpaid_commission(member),
        upstreams=[x for x in status.read_upstreams(database) if x.account == account.hex()],
        attempts=status.read_attempts(database).get(provider.name, {}),
    )


def _rates(console: ConsoleContext, viewer: Viewer) -> dict[bytes | None, int]:
    return {x: console.commission_rate(y) for x, y in console.visible_providers(viewer).items()}


def _shared_values(
    console: ConsoleContext, visit: PageRequest, period: Period, sales: Sales
) -> dict[str, object]:
    """Returns the template variables that the seller's and a provider's page share."""
    providers, everything = console.visible_providers(visit.who), sales.by_day_and_model()
    summary = everything.without_commission(console.account)
    by_provider = summary.by(lambda group: group.provider)
    return {
        "shows_revenue": True,
        "period": period,
        "summary": summary,
        "chart": build_chart(summary, period),
        "providers": providers,
        "by_provider": by_provider,
        "own_sales": summary.where(lambda group: group.provider == console.account).total().revenue,
        # `summary` lacks only the commission that the hub has collected, so that is the difference.
        "collected": everything.total().net - summary.total().net,
        "has_commission": any(summary.rates.values()),
        # The recounts cover all providers, and a viewer gets only those of the visible ones.
        "count_ratios": [
            recount
            for recount in status.read_recounts(console.database)
            if any(each.name == recount.provider for each in providers.values())
        ],
        "agreement": sales.agreement,
    }
