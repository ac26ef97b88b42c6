"""What prices a hold, and what the client has computed by it."""

from dataclasses import dataclass, replace

from tallystick.building.draft import build
from tallystick.errors import InvalidArgument
from tallystick.results import Receipt
from tallystick_ledger.ids import NO_ID, CardId, MandateId, NameId, TimestampNs
from tallystick_ledger.records import CardTerms, Overrun, ServedUsage, SignedQuote
from tallystick_ledger.state_rows import TermsRow


@dataclass(frozen=True, slots=True)
class HoldPricing:
    """The price terms of a hold.

    Attributes:
        card: The id of the card or quote; zero for a quote that this process does not have.
        model: The model's NAME.
        overrun: What happens to a charge above the maximum.
        debt_limit: With DEBT: how much above the maximum it can be.
        since_ns: When the hold was made, which selects the lines for that time.
        tiers: Those that may serve; none: only prices for any tier apply.
        regions: Likewise.
        quote: The quote that prices it, if one does.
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
        """Whether the payer agreed to this tier and region."""
        none = (NameId(NO_ID),)
        return served.tier in (self.tiers or none) and served.region in (self.regions or none)


@dataclass(frozen=True, slots=True)
class Priced:
    """A capture whose amount the client computed.

    Attributes:
        amount: What all usage so far costs, in the unit's smallest step.
        receipt: The receipt of the capture.
    """

    amount: int
    receipt: Receipt


def mandated(terms: CardTerms | None, mandate: MandateId) -> CardTerms:
    """Returns the terms with the mandate; raises InvalidArgument if there are none."""
    if terms is None:
        raise InvalidArgument("A hold under a mandate needs a price.", advice="Pass terms=...")
    return build(replace, terms, mandate=mandate)


def tariff_of(terms: CardTerms | TermsRow, since_ns: TimestampNs) -> HoldPricing:
    """Returns the tariff of a hold that was made with these terms at this time."""
    return HoldPricing(
        terms.card,
        terms.model,
        terms.overrun,
        terms.debt_limit,
        since_ns,
        terms.tiers,
        terms.regions,
    )
