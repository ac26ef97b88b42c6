"""The reference model: which API key may call what, and for how much.

It imports nothing from the gateway. Amounts are in USD, and a sequence runs within one day.
"""

from dataclasses import dataclass, field
from decimal import Decimal

PRICES = {"small": 1, "large": 2}  # of one output token; prompts are free
PRICE_CEILING = "output=1500000"  # per million tokens, so it excludes the large model
PERIODS = ("daily", "monthly", "total")
PAST, SOON, LATER = 946_684_800, 4_039_372_800, 4_070_908_800  # 2000, 2098 and 2099 begin


@dataclass
class Budget:
    """The most that may be spent in each period, and what counts as spent."""

    amounts: dict[str, Decimal] = field(default_factory=dict)
    used: dict[str, Decimal] = field(default_factory=lambda: dict.fromkeys(PERIODS, Decimal(0)))

    def change(self, amounts: dict) -> None:
        """None lifts a period's limit. Other periods, and what was spent, stay as they are."""
        merged = self.amounts | amounts
        self.amounts = {period: most for period, most in merged.items() if most is not None}

    def remainders(self) -> list[Decimal]:
        return [max(most - self.used[period], 0) for period, most in self.amounts.items()]

    def shown(self) -> dict[str, tuple[Decimal, Decimal]]:
        return {period: (self.used[period], most) for period, most in self.amounts.items()}


@dataclass(eq=False)
class Customer:
    """Terms are `models`, `expires_at`, `rate_limit`, `max_price` and `discount`, where set."""

    name: str
    kind: str
    is_managed: bool = False
    is_paused: bool = False
    is_closed: bool = False
    limit: Budget = field(default_factory=Budget)
    default_budget: Budget = field(default_factory=Budget)
    terms: dict = field(default_factory=dict)
    members: list["Member"] = field(default_factory=list, repr=False)
    spent: Decimal = Decimal(0)

    @property
    def keys(self) -> list["Key"]:
        return [key for member in self.members for key in member.keys]

    def add_member(self, name: str, kind: str, amounts: dict, **details) -> "Member":
        member = Member(self, name, kind, **details)
        if kind == "member" and not amounts:
            amounts = self.default_budget.amounts
        member.budget.change(amounts)
        self.members.append(member)
        return member

    def close(self) -> None:
        self.is_closed = True
        for member in self.members:
            member.remove()


@dataclass(eq=False)
class Member:
    """`kind` is `main`, `member`, `own` for a SPEND key from outside a team, or `mandate`."""

    customer: Customer
    name: str
    kind: str
    is_lead: bool = False
    budget: Budget = field(default_factory=Budget)
    seller_terms: dict = field(default_factory=dict)
    lead_terms: dict = field(default_factory=dict)
    keys: list["Key"] = field(default_factory=list, repr=False)

    @property
    def budgets(self) -> list[Budget]:
        """A limit on keys cannot cover a mandate, which has only its own cap."""
        return [self.budget] if self.kind == "mandate" else [self.budget, self.customer.limit]

    def add_key(self, name: str, secret: str, kind: str = "original", **details) -> "Key":
        key = Key(self, name, secret, kind, **details)
        if key.made_by:  # a lead cannot escape its restrictions through a new member
            self.seller_terms = key.made_by.member.seller_terms | {"discount": 0}
        self.keys.append(key)
        return key

    def remove(self) -> None:
        for key in self.keys:
            key.revoke()


@dataclass(eq=False)
class Key:
    """One secret of a member. `kind` is `original`, `copy` or `child`."""

    member: Member
    name: str
    secret: str = field(repr=False)
    kind: str
    parent: "Key | None" = field(default=None, repr=False)
    made_by: "Key | None" = field(default=None, repr=False)  # the lead that got its secret
    terms: dict = field(default_factory=dict)
    is_revoked: bool = False
    old_secrets: list[str] = field(default_factory=list, repr=False)

    @property
    def customer(self) -> Customer:
        return self.member.customer

    @property
    def is_lead(self) -> bool:
        return self.member.is_lead and self.kind == "original"

    @property
    def can_log_in(self) -> bool:
        return not self.is_revoked and self.lowest("expires_at") != PAST

    def values_of(self, term: str) -> list:
        """Returns a term's value in each place that sets it, from the key up to the customer."""
        member = self.member
        own = (self.parent or self).terms
        places = own, member.lead_terms, member.seller_terms, self.customer.terms
        return [terms[term] for terms in places if terms.get(term)]

    def lowest(self, term: str) -> int:
        return min(self.values_of(term), default=0)

    def refusal(self, model: str) -> str | None:
        """Returns the error code of a call, whatever the call costs."""
        if not self.can_log_in:
            return "invalid_api_key"
        if self.customer.is_paused:
            return "customer_paused"
        if any(model not in allowed for allowed in self.values_of("models")):
            return "model_not_allowed"
        if self.values_of("max_price") and self.price(model) > Decimal("1.5"):
            return "no_matching_provider"
        return None

    def price(self, model: str) -> Decimal:
        percent = next(iter(self.values_of("discount")), 0)
        return Decimal(PRICES[model]) * (100 - percent) / 100

    def affordable_tokens(self, model: str) -> int | None:
        """Returns the highest `max_tokens` that all budgets allow; None without any budget."""
        remainders = [each for budget in self.member.budgets for each in budget.remainders()]
        return int(min(remainders) / self.price(model)) if remainders else None

    def pay(self, amount: Decimal) -> None:
        self.customer.spent += amount
        for budget in self.member.budgets:
            for period in PERIODS:
                budget.used[period] += amount

    def acting_for(self, member: Member) -> "Key":
        """Returns what a front end's key amounts to in a call that names a member."""
        return Key(member, self.name, self.secret, "copy", terms=self.member.seller_terms)

    def set_terms(self, terms: dict) -> None:
        """Applies the seller's change. The main key stands for its customer, and a team member's
        key for that member.
        """
        if self.kind == "copy" or self.member.kind in {"own", "mandate"}:
            self.terms |= terms
        elif self.member.kind == "main":
            self.customer.terms |= terms
        else:
            self.member.seller_terms |= terms
            self.member.lead_terms |= dict.fromkeys(terms)

    def revoke(self) -> None:
        """Ends the key and its children. Its copies, and its member's budget and terms, stay."""
        self.is_revoked = True
        self.revoke_children()

    def replace_secret(self, secret: str, by: "Key | None" = None) -> None:
        self.old_secrets.append(self.secret)
        self.secret = secret
        self.is_revoked = False
        if by is not self:
            self.made_by = by

    def revoke_keys_made(self) -> None:
        for key in self.customer.keys:
            if self in {key.parent, key.made_by}:
                key.revoke()
                key.revoke_keys_made()

    def revoke_children(self) -> None:
        for key in self.member.keys:
            if key.parent is self:
                key.revoke()
