"""The pricing terms of holds."""

from dataclasses import dataclass, replace

from tallystick.building.draft import build
from tallystick.errors import InvalidArgument
from tallystick.results import Receipt
from tallystick_ledger.ids import MandateId
from tallystick_ledger.records import CardTerms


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
