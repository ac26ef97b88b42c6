"""Writes the reference model's budgets and terms as each interface expects them."""

from datetime import UTC, datetime

from tests.apps.gateway.model_based.reference import Customer


def budget_flags(amounts: dict) -> str:
    return " ".join(
        f"--{period}=none" if most is None else f"--{period}={most}USD"
        for period, most in amounts.items()
    )


def budget_json(amounts: dict) -> dict[str, str]:
    return {f"{period}_limit": str(most).lower() for period, most in amounts.items()}


def budget_form(amounts: dict) -> dict[str, str]:
    return {period: "" if most is None else str(most) for period, most in amounts.items()}


def terms_form(terms: dict) -> dict[str, str]:
    expires_at = terms.get("expires_at")
    return {
        "models": ",".join(terms.get("models", ())),
        "expires": f"{datetime.fromtimestamp(expires_at, UTC):%Y-%m-%d}" if expires_at else "",
    }


def terms_flags(terms: dict) -> str:
    form = terms_form(terms)
    flags = {
        "models": f"--models={form['models']}",
        "expires_at": f"--expires={form['expires'] or 'never'}",
        "rate_limit": f"--rate-limit={terms.get('rate_limit')}",
        "max_price": f"--max-price={terms.get('max_price')}",
    }
    return " ".join(flags[name] for name in terms)


def owner_flag(customer: Customer) -> str:
    return "" if customer.is_managed else f"-k {customer.name}"


def authorize(customer: Customer) -> str:
    return f"authorize ../ledger/{customer.name}.invitation.json"
