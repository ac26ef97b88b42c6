"""Corrects a story's calls with the commands, and checks that each did what it printed."""

import re
from decimal import Decimal

from tests.accountant.calls import is_morning, part_of, usage_text
from tests.accountant.ledger import USD
from tests.accountant.model import price, unit
from tests.accountant.views import MONEY, amounts_in, minor_units, same

_COSTS = "(?:now|already) costs"


def _money(call, amount):
    return f"{Decimal(amount) / USD:.9f} {unit(call.seller)}"


def _payment(market, call):
    return market.rng.choice([each for each in call.payments if each.left])


def _check_text(market, call, text, received):
    """The text names what each recipient got, and any total that it states is the call's cost."""
    if re.search(_COSTS, text):
        stated = amounts_in(text, _COSTS).items()
        same(f"the cost in {text!r}", stated, [(unit(call.seller), call.cost)])
    lines = re.findall(rf"^(?:refund)? +{MONEY} to (.*)", text, re.MULTILINE)
    shown = [(_recipient(market, name), minor_units(amount)) for amount, _, name in lines]
    same(f"the recipients in {text!r}", shown, received.items())


def _recipient(market, text):
    """Returns the first account that a text has, by name or by ID."""
    found = re.search(r"\w+\.\w+|[0-9a-f]{32}", text)[0]
    return found if found in market.ids else market.profile.name(found)


def refund_by_sdk(market, call):
    refund_part(market, _payment(market, call))


def refund_part(market, payment):
    amount = market.rng.choice((payment.left, payment.left // 3 + 1))
    signer = market.key(payment.call.seller)
    market.booked(market.client.payments.refund(payment.number, amount, signer=signer))
    market.books.refund(payment, amount)


def refund(market, call):
    payment = _payment(market, call)
    amount = market.rng.randint(1, payment.left)
    text = market.profile.text(f"refund {payment.number} {_money(call, amount)}", call.seller)
    _check_text(market, call, text, market.books.refund(payment, amount))


def dispute(market, call):
    payment = _payment(market, call)
    if "dispute" not in call.situations:
        call.situations.add("dispute")
        market.client.disputes.open(payment.number, payment.left, signer=market.key(call.customer))
        amount = market.rng.randint(1, payment.left)
        line = f"dispute accept {payment.number} {_money(call, amount)}"
        text = market.profile.text(line, call.seller)
        _check_text(market, call, text, market.books.refund(payment, amount))


def reprice(market, call):
    """Without `--call`, only a call that one payment has paid in full is repriced."""
    payment = _payment(market, call)
    if not payment.usage:
        return
    usage = {"output": market.rng.randrange(1, 10**5)}
    excess = payment.left - price(usage, call.prices)
    line = f"reprice {payment.number} --usage {usage_text(usage)}"
    ran = market.profile.run(line, call.seller)
    if len(call.payments) > 1 or call.charged > payment.amount:
        assert (ran.exit_code, "--call" in ran.err) == (2, True), f"repriced a part: {ran}"
        _correct_call(market, call, f"{line} --call", price(usage, call.prices))
    elif call.model == "timed" and is_morning(payment.at_ns) != is_morning(call.started_ns):
        assert ran.exit_code, f"repriced at another hour's price: {ran}"
    elif ran.exit_code and call.card != market.card(call.seller)[0] and excess > 0:
        assert "--call" in ran.err, f"no advice for a card that the ledger has pruned: {ran}"
    elif excess > 0:
        assert ran.exit_code == 0, ran
        _check_text(market, call, ran.out, market.books.refund(payment, excess))
    elif call.cost > price(usage, call.prices):
        assert "No action is needed" not in ran.out + ran.err, ran


def _correct_call(market, call, line, cost):
    """Lowers a whole call to a cost, twice. A claim is waived whole, or the command refuses."""
    ran = market.profile.run(line, call.seller)
    if cost > call.paid:
        assert ran.exit_code or cost >= call.cost, ran
        return
    assert ran.exit_code == 0, ran
    call.debt = 0
    _check_text(market, call, ran.out, market.books.refund_call(call, call.paid - cost))
    if market.rng.random() < 0.3:
        _check_text(market, call, market.profile.text(line, call.seller), {})


def refund_call(market, call):
    if call.model:
        amount = market.rng.choice((call.cost, market.rng.randint(1, call.cost)))
        part = _money(call, amount) if amount < call.cost else ""
        line = f"refund {market.rng.choice(call.payments).number} {part} --call"
        _correct_call(market, call, line, call.cost - amount)


def reprice_call(market, call):
    if call.model:
        usage = market.rng.choice(
            (part_of(call.usage, 2, 3), {"output": call.usage["output"] // 9})
        )
        line = f"reprice {_payment(market, call).number} --call --usage {usage_text(usage)}"
        _correct_call(market, call, line, price(usage, call.prices))
