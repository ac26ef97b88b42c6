"""The blocking version of `client.holds`, which `client/generate.py` cannot generate."""

from collections.abc import Callable
from functools import partial

from tallystick.base.blocking_calls import Blocking, as_coroutine, blocking, run
from tallystick.base.caller_callbacks import call_in_caller
from tallystick.base.method_groups import as_defined
from tallystick.holding.blocking_hold import BlockingHold, opens
from tallystick.holding.sizing import Sizing
from tallystick.keys.keyfile import Signer
from tallystick.resources.holds import Holds
from tallystick_ledger.ids import HoldId


class BlockingHolds(Blocking[Holds]):
    """The blocking version of `client.holds`."""

    reserve = opens(as_defined(Holds).reserve)
    accept = opens(as_defined(Holds).accept)

    def serve(
        self,
        hold: HoldId | str,
        ceiling: int,
        *,
        sizing: Sizing,
        ask_payer: Callable[[HoldId, int], None],
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> BlockingHold:
        """Returns the payee's handle to a hold that the payer placed in another process.

        Works like `AsyncClient.holds.serve`. `ask_payer` runs in the thread or greenlet that
        observes usage.
        """

        async def asked(hold: HoldId, amount: int) -> None:
            await call_in_caller(partial(ask_payer, hold, amount))

        taken_up = self._async_object.serve(
            hold, ceiling, sizing=sizing, ask_payer=asked, signer=signer, deadline_s=deadline_s
        )
        return BlockingHold(run(as_coroutine(taken_up)))

    check_capacity = blocking(as_defined(Holds).check_capacity)
    extend = blocking(as_defined(Holds).extend)
    capture = blocking(as_defined(Holds).capture)
    capture_usage = blocking(as_defined(Holds).capture_usage)
    release = blocking(as_defined(Holds).release)
    get = blocking(as_defined(Holds).get)
    list_open = blocking(as_defined(Holds).list_open)
    get_terms = blocking(as_defined(Holds).get_terms)
