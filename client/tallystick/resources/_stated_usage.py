"""Decides whether a charge repeats an earlier one, and whether it is worth waiting for.

`payments.meter` and `payments.meter_many` share these rules. Only what the caller has stated is
compared. The card, the amount and the mandate may have changed since the first attempt.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.errors import RecordRefused
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.usage import Usage
from tallystick.resources._seller_prices import ReadArguments
from tallystick.resources.names import Names
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_ID, NS_PER_S, AccountId, NameId
from tallystick_ledger.records import Meter, ServedUsage


@dataclass(slots=True)
class StatedUsage:
    """A charge as its caller has described it.

    `model` is a name, or an ID in hex. `dated_at_ns` is the time of use if it selects the prices,
    and otherwise 0.
    """

    payer: AccountId
    payee: AccountId
    model: str
    usage: Usage | ServedUsage
    tier: str
    region: str
    dated_at_ns: int

    def matches(self, record: Meter, texts: Mapping[NameId, str]) -> bool:
        """Returns whether a record charged this usage. `texts` comes from `read_texts`.

        NO_ID has no text, and stands for the standard tier or for no region.
        """
        served = record.usage
        if isinstance(self.usage, Usage):
            is_same_usage = (
                {meter.label: count for meter, count in self.usage}
                == {texts.get(meter): count for meter, count in served.lines}
                and (self.tier or STANDARD) == texts.get(served.tier, STANDARD)
                and self.region == texts.get(served.region, "")
            )
        else:
            is_same_usage = self.usage == served
        are_dated = self.dated_at_ns != 0 and record.is_dated
        return (
            is_same_usage
            and (self.payer, self.payee) == (record.payer_account, record.payee_account)
            and self.model in (texts.get(record.model), record.model.hex())
            and (not are_dated or self.dated_at_ns == record.occurred_at_ns)
        )


async def read_texts(
    connection: Connection, records: Iterable[Meter], reading: ReadArguments
) -> dict[NameId, str]:
    """Returns the names of the records' models, tiers, regions and meters."""
    ids: set[NameId] = set()
    for record in records:
        served = record.usage
        ids.update((record.model, served.tier, served.region), dict(served.lines))
    names = await Names(connection).get(sorted(ids - {NO_ID}), **reading)
    return {each: name.text for each, name in names.items()}


def wait_for_clock_s(error: RecordRefused, used_ns: int, left_s: float | None) -> float | None:
    """Returns how long to wait before a refused charge is sent again, or None to give up.

    A charge is sent again only if its time of use was a little ahead of the ledger's clock.
    """
    if error.refusal is not Code.USAGE_TOO_EARLY:
        return None
    early_s = (used_ns - error.receipt.timestamp_ns) / NS_PER_S
    can_wait = early_s <= limits.MAX_EARLY_USAGE_S and (left_s is None or early_s < left_s)
    return early_s + limits.EARLY_USAGE_MARGIN_S if can_wait else None
