"""Takes the place of a hold in a call to a free model. It writes to neither ledger nor journal."""

from math import inf

from tallystick import Usage
from tallystick_gateway.billing.hold_journal import Used
from tallystick_gateway.billing.holds import Charge


class NoHold:
    id = b""
    serve_until = inf
    recorded = None

    def cost(self, _: Usage) -> int:
        return 0

    async def cover(self, _: Usage) -> bool:
        return True

    def record(self, _: Used) -> None:
        pass

    def record_more(self, _: int) -> None:
        pass

    async def settle(self, _: Used | None, __: str) -> Charge:
        return Charge()
