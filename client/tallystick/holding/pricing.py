"""The pricing terms of holds."""

from dataclasses import dataclass, replace

from tallystick.building.draft import build
from tallystick.errors import InvalidArgument
from tallystick.results import Receipt
from tallystick_ledger.ids import NO_ID, CardId, MandateId, NameId, TimestampNs
from tallystick_ledger.records import CardTerms, Overrun, ServedUsage, SignedQuote


@dataclass(frozen=True, slots=True)
class HoldPricing:
    """What determines the price of a hold's usage: a rate card or quote, and the hold's terms.

    Attributes:
        card: The ID of the rate card or quote. Zero for a quote that this process does not have.
        model: The model's name ID.
        overrun: How a charge above the maximum is handled.
        debt_limit: With DEBT, how far a charge may exceed the maximum.
        since_ns: When the hold was created, which selects the price lines in effect.
        tiers: The allowed tiers. If empty, only prices that are not tier-specific apply.
        regions: The allowed regions, likewise.
        quote: The quote that prices the hold, if any.
    """

    card: CardId
    model: NameId
    overrun: Overrun
    debt_limit: int
    since_ns: TimestampNs
    tiers: tuple[NameId, ...] = ()
    regions: tuple[NameId, ...] = ()
    quote: SignedQuote | None = None

    def permits(self, served: ServedUsage) -> bool:
        """Whether the hold's pricing terms allow the service tier and region of the given usage."""
        none = (NameId(NO_ID),)
        return served.tier in (self.tiers or none) and served.region in (self.regions or none)


@dataclass(frozen=True, slots=True)
class Priced:
    """The result of a capture whose amount the client computed from usage.

    Attributes:
        amount: The cost of all usage so far, in minor units.
        receipt: The receipt of the capture.
    """

    amount: int
    receipt: Receipt


def mandated(terms: CardTerms | None, mandate: MandateId) -> CardTerms:
    """Returns the pricing terms with `mandate` set, or raises InvalidArgument if there are no
    terms.
    """
    if terms is None:
        raise InvalidArgument(
            "A hold under a mandate requires pricing terms.", advice="Pass terms=..."
        )
    return build(replace, terms, mandate=mandate)
