"""The accountant: who pays whom for each call, according to the guides.

It follows `docs/guides/`, and neither the code nor the specification. It imports nothing of the
product. Amounts are minor units, and an account is a name such as `ann.usd` or `ann.usd2`.
"""

from collections import Counter
from dataclasses import dataclass, field
from fractions import Fraction

MILLION = 10**6


def owner(account):
    return account.partition(".")[0]


def unit(account):
    return account.partition(".")[2][:3].upper()


def price(usage, prices):
    """Prices are for a million tokens, and only the total is rounded, half up."""
    return (sum(count * prices[meter] for meter, count in usage.items()) + MILLION // 2) // MILLION


def split(amount, whole, parts):
    """Returns each grant's share of an amount, if the grants have `parts` of `whole`."""
    shares = {}
    for grant, part in parts.items():
        shares[grant] = amount * part // whole if whole else 0
        amount, whole = amount - shares[grant], whole - part
    return shares


@dataclass(eq=False)
class Grant:
    account: str
    pool: str
    grantee: str
    amount: int
    ratio: Fraction
    ends_ns: int
    cap: int = 0
    priority: int = 0
    provider: str = ""
    model: str = ""
    has_ended: bool = False

    def applies_to(self, call):
        return (
            not self.has_ended
            and self.grantee == owner(call.customer)
            and unit(self.pool) == unit(call.customer)
            and self.provider in ("", owner(call.seller))
            and self.model in ("", call.model)
        )


@dataclass(eq=False)
class Call:
    """A call, or without a model, a transfer or a channel. `prices` are those at its start."""

    customer: str
    seller: str
    model: str = ""
    prices: dict = field(default_factory=dict)
    situations: set = field(default_factory=set)
    started_ns: int = 0
    card: bytes = b""
    hold: bytes = b""
    tag: str = ""  # the end user, such as a gateway's API key
    is_capped: bool = False
    first_maximum: int = 0
    maximum: int = 0
    reserved: dict = field(default_factory=dict)  # by grant
    held: Counter = field(default_factory=Counter)  # by account
    held_at_expiry: Counter = field(default_factory=Counter)
    charged: int = 0
    usage: dict = field(default_factory=dict)  # of the last capture
    served: dict = field(default_factory=dict)  # the final usage of a stream
    debt: int = 0
    debt_since_ns: int = 0
    payments: list = field(default_factory=list)

    @property
    def paid(self):
        return sum(each.left for each in self.payments)

    @property
    def cost(self):
        return self.paid + self.debt


@dataclass(eq=False)
class Payment:
    """What one record paid. `usage` is the call's total then, and `added` its increase."""

    call: Call
    number: int
    at_ns: int
    payer: str
    amount: int
    shares: dict = field(default_factory=dict)  # by grant
    usage: dict = field(default_factory=dict)
    added: dict = field(default_factory=dict)
    refunded: int = 0
    is_estimate: bool = False

    @property
    def left(self):
        return self.amount - self.refunded

    @property
    def own(self):
        """What the paying account gave, without the grants' shares."""
        return self.amount - sum(self.shares.values())


@dataclass(frozen=True)
class Entry:
    """Money that `payer` gave `payee`. A correction has its payment's kind, and is negative."""

    at_ns: int
    kind: str  # "charge", "transfer", "paid" or "other"
    payer: str
    payee: str
    amount: int
    call: Call | None = None
    grant: Grant | None = None

    @property
    def is_discount(self):
        return bool(self.grant) and owner(self.grant.pool) == owner(self.payee)


class Accountant:
    def __init__(self):
        self.now_ns = 0
        self.entries, self.calls, self.grants = [], [], []
        self.credit_limits = Counter()
        self.has_old_rules = False  # under which a grant pays its fraction of the first hold

    def move(self, payer, payee, amount, kind="other", call=None, grant=None):
        self.entries.append(Entry(self.now_ns, kind, payer, payee, amount, call, grant))

    def balance(self, account, before_ns=2**63):
        entries = (each for each in self.entries if each.at_ns < before_ns)
        return sum(x.amount * ((x.payee == account) - (x.payer == account)) for x in entries)

    def to_invoice(self, customer, period, *, is_on_credit):
        """The net usage of a customer on credit, or else its top-ups less its returns.

        Top-ups and returns are the entries of the kind "paid". Codes were invoiced when sold.
        """
        kind = "charge" if is_on_credit else "paid"
        entries = [x for x in self.entries if x.at_ns in period and x.kind == kind]
        received = sum(x.amount * ((x.payee == customer) - (x.payer == customer)) for x in entries)
        return -received if is_on_credit else received

    def held(self, account):
        return sum(call.held[account] for call in self.calls)

    def available(self, account):
        return self.balance(account) + self.credit_limits[account] - self.held(account)

    def advance_to(self, now_ns):
        self.now_ns = now_ns
        for grant in self.grants:
            if grant.ends_ns <= now_ns and not grant.has_ended:
                self.end_grant(grant)

    def make_grant(self, grant):
        self.grants.append(grant)
        self.move(grant.pool, grant.account, grant.amount)

    def end_grant(self, grant):
        grant.has_ended = True
        self.move(grant.account, grant.pool, self.available(grant.account))

    def reserve(self, call, maximum):
        call.first_maximum = call.maximum = rest = maximum
        for grant in sorted(self.grants, key=lambda each: (each.priority, each.ends_ns)):
            offer = min(int(maximum * grant.ratio), grant.cap or rest, rest)
            share = min(offer, self.available(grant.account))
            if grant.applies_to(call) and share:
                call.reserved[grant] = call.held[grant.account] = share
                rest -= share
        call.held[call.customer] = rest
        self.calls.append(call)

    def extend(self, call, maximum):
        rest = maximum - call.maximum
        for grant in () if self.has_old_rules else call.reserved:
            wanted = min(int(maximum * grant.ratio), grant.cap or maximum) - call.reserved[grant]
            more = min(max(wanted, 0), self._free_funds(grant), rest)
            call.reserved[grant] += more
            call.held[grant.account] += more
            rest -= more
        call.held[call.customer] += rest
        call.maximum = maximum

    def _free_funds(self, grant):
        return 0 if grant.has_ended else self.available(grant.account)

    def _shares_of_hold(self, call, amount):
        """Returns what each grant pays of a further amount that the open hold covers."""
        if self.has_old_rules:
            before, after = (
                split(min(each, call.first_maximum), call.first_maximum, call.reserved)
                for each in (call.charged, call.charged + amount)
            )
            return {grant: after[grant] - before[grant] for grant in after}
        shares = self._ratios(call, amount, lambda grant: call.held[grant.account])
        # After rounding, the customer's reservation may lack a little, which the grants then pay.
        lacking = max(0, amount - sum(shares.values()) - call.held[call.customer])
        for grant, share in shares.items():
            shares[grant] += (more := min(lacking, call.held[grant.account] - share))
            lacking -= more
        return shares

    def _shares_after_expiry(self, call, amount):
        def funds(grant):
            return min(call.held_at_expiry[grant.account], self._free_funds(grant))

        return {} if self.has_old_rules else self._ratios(call, amount, funds)

    def _ratios(self, call, amount, funds):
        """Brings each grant to its ratio of the charge, as far as its funds and the amount go."""
        shares, total = {}, call.charged + amount
        for grant in call.reserved:
            paid = sum(each.shares.get(grant, 0) for each in call.payments)
            shares[grant] = min(max(int(total * grant.ratio) - paid, 0), funds(grant), amount)
            amount -= shares[grant]
        return shares

    def capture(self, call, number, usage, *, is_estimate=False):
        """Charges the usage so far. What the hold lacks comes from the balance, or is owed."""
        total = price(usage, call.prices)
        total = min(total, call.maximum) if call.is_capped else total
        increase = total - call.charged
        from_hold, available = min(increase, call.held.total()), self.available(call.customer)
        if from_hold:
            shares = self._shares_of_hold(call, from_hold)
            covered = from_hold
            call.held.subtract({grant.account: share for grant, share in shares.items()})
            call.held[call.customer] -= from_hold - sum(shares.values())
        else:
            shares = self._shares_after_expiry(call, increase)
            covered = sum(shares.values())
        shares = {grant: share for grant, share in shares.items() if share}
        paid = increase
        if unit(call.customer) != "IOU":  # the stories stay within a member's maximum debt
            paid = min(increase, covered + available)
        if paid < increase:
            call.debt, call.debt_since_ns = increase - paid, self.now_ns
        payment = self.pay(call, number, call.customer, paid, shares)
        payment.added = {x: usage.get(x, 0) - call.usage.get(x, 0) for x in usage | call.usage}
        call.usage = payment.usage = usage
        payment.is_estimate = is_estimate
        call.charged = total

    def close(self, call):
        call.held_at_expiry, call.held = call.held, Counter()
        for grant in call.reserved:
            if grant.has_ended:
                self.end_grant(grant)

    def pay(self, call, number, payer, amount, shares=None):
        payment = Payment(call, number, self.now_ns, payer, amount, shares or {})
        call.payments.append(payment)
        self.move(payer, call.seller, payment.own, _kind(call), call)
        for grant, share in payment.shares.items():
            self.move(grant.account, call.seller, share, "charge", call, grant)
        return payment

    def refund(self, payment, amount):
        """Gives back part of a payment, and returns what each account gets."""
        call, first = payment.call, len(self.entries)
        before = split(payment.refunded, payment.amount, payment.shares)
        payment.refunded += amount
        for grant, share in split(payment.refunded, payment.amount, payment.shares).items():
            recipient = grant.pool if grant.has_ended else grant.account
            self.move(recipient, call.seller, before[grant] - share, "charge", call, grant)
            amount -= share - before[grant]
        self.move(payment.payer, call.seller, -amount, _kind(call), call)
        return totals((each.payer, -each.amount) for each in self.entries[first:])

    def refund_call(self, call, amount):
        """Refunds a call's payments, the newest first, and returns what each account gets."""
        received = []
        for payment in reversed(call.payments):
            part = min(amount, payment.left)
            received += self.refund(payment, part).items()
            amount -= part
        return totals(received)

    def during(self, period, kind="charge"):
        return [each for each in self.entries if each.kind == kind and each.at_ns in period]

    def charges(self, period):
        calls = (call for call in self.calls if _kind(call) == "charge")
        return [each for call in calls for each in call.payments if each.at_ns in period]


def _kind(call):
    return "transfer" if "transfer" in call.situations else "charge"


def totals(pairs):
    """Adds up `(key, amount)` pairs, and leaves out the keys whose sum is zero."""
    found = Counter()
    for key, amount in pairs:
        found[key] += int(amount)
    return {key: amount for key, amount in found.items() if amount}
