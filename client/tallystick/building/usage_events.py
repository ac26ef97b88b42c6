"""The input of `payments.meter_many`."""

from dataclasses import KW_ONLY, dataclass
from typing import TYPE_CHECKING

from tallystick.building.references import Reference
from tallystick_ledger.ids import NO_ID, AccountId, MandateId

if TYPE_CHECKING:  # a program that only transfers does not load the prices
    from collections.abc import Mapping

    from tallystick.prices.usage import Usage


@dataclass(frozen=True, slots=True)
class UsageEvent:
    """Usage that has already happened. `payments.meter_many` checks the values, row by row.

    Attributes:
        key: The event's idempotency key. Every delivery of the event must have the same one.
        account: The account that pays.
        model: What was used: the name of a model on the seller's rate card.
        usage: The whole quantity of each meter, such as `{"gpu_second": 3600}`.
        occurred_at_ns: The time of use in Unix nanoseconds, up to seven days ago. Its prices apply.
        tag: Your own ID for what the event belongs to, such as a job. `history --tag` finds it.
        mandate: The mandate that lets the payee charge `account`, unless the signer owns it.
        tier: The service tier. Default: the standard tier.
        region: The serving region, if the prices depend on it.
    """

    key: Reference
    account: AccountId | str
    model: str
    usage: "Mapping[str, int] | Usage | str"
    occurred_at_ns: int
    _: KW_ONLY
    tag: Reference = 0
    mandate: MandateId | str = MandateId(NO_ID)  # noqa: RUF009 - a constant
    tier: str = ""
    region: str = ""
