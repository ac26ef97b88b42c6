"""A thief uses the bank's key while the providers follow "The issuer's key is stolen"."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from tests.cluster.nodes import until

from tallystick import Client, RecordRefused

USD = 10**9
CEILING = 1_000 * USD


def steal(thief: Client, operator: Client, refusals: Counter, stop: Event) -> int:
    """Creates money and credit until it is stopped, and returns the highest total."""
    loot, limit, highest = thief.accounts.open("USD").id, 0, 0
    while not stop.wait(0.1):
        limit += 40 * USD
        for create, account, amount in (
            (thief.units.issue, loot, 60 * USD),
            (thief.units.set_credit_limit, "bank.usd", limit),
        ):
            try:
                create("USD", account, amount)
            except RecordRefused as error:
                refusals[error.code] += 1
            else:
                highest = max(highest, operator.units.totals(["USD"])[0].money_and_credit)
    return highest


def pay(holder: Client, stop: Event) -> int:
    other, count = holder.accounts.open("USD").id, 0
    while not stop.wait(0.2):
        holder.payments.transfer("lab-b.usd", other, 1)
        count += 1
    return count


def survive_the_theft(group) -> None:
    bank, refusals, stop = group.parties["bank"].home, Counter(), Event()
    with (
        Client.from_profile(bank, key=bank / "offline/bank.key") as thief,
        group.client("b") as operator,
        group.client("b", "lab-b") as holder,
        ThreadPoolExecutor() as pool,
    ):
        highest = pool.submit(steal, thief, operator, refusals, stop)
        paid = pool.submit(pay, holder, stop)
        try:
            until(lambda: refusals["CAP_EXCEEDED"] > 1 or highest.done(), "the ceiling", 120)
            said = group.follow("The issuer's key is stolen")
        finally:
            stop.set()
        print(f"highest total {highest.result()}, {refusals}, {paid.result()} payments")
        assert CEILING - 40 * USD < highest.result() <= CEILING
        assert refusals.keys() == {"CAP_EXCEEDED", "UNIT_NOT_FOUND"}
        assert paid.result() > 0
        assert operator.units.totals(["USD"])[0].credit_granted == 0
    made, missing = (output for line, output in said.items() if "--reference deposit" in line)
    assert ("50.00 USD" in made, "USD" in missing) == (True, False)
    look_up = next(line for line in said if "--reference deposit-3" in line)
    assert "20.00 USD" in group.parties["c"].run(look_up), "a deposit by `issue` is found too"
    assert "20.00 USD" in group.parties["c"].run("tallystick history USD -k auditor")
    assert "32.50 USD" in group.parties["c"].run("tallystick account show lab-c.usd")
