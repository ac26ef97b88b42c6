"""Locust load test. To test your own traffic, copy docs/examples/locust/locustfile.py instead.

    make locust                                     starts its own cluster; 30 s, headless
    locust -f loadtests/locustfile.py --headless …  the same, with Locust's own options
    locust -f loadtests/locustfile.py -H PROFILE …  tests a running ledger, with an operator's key

Beside the consumers, `TransferUser` and `BulkUser` send pre-signed transfers. The run ends by
checking all balances. loadtests/README.md has the options, and how to use several machines.
Locust runs on gevent, so use the blocking `Client` and no asyncio.
"""

import tallystick_loadtests.swarm.gevent_grpc  # noqa: F401 - before anything imports gRPC

# isort: split
from contextlib import suppress

from locust import task

from tallystick import TallystickError
from tallystick_loadtests.errors import WrongMoneyError
from tallystick_loadtests.swarm.consumer import Call
from tallystick_loadtests.swarm.lifecycle import Steps, add_listeners
from tallystick_loadtests.swarm.money import Capture
from tallystick_loadtests.swarm.users import (
    BulkUser,
    LedgerUser,
    PresignedUser,
    TransferUser,
    UsageUser,
)

__all__ = [
    "BulkUser",
    "ConsumerUser",
    "LedgerUser",
    "PresignedUser",
    "Steps",
    "TransferUser",
    "UsageUser",
]


class ConsumerUser(LedgerUser):
    """Pays for priced model calls and reads its account, through the SDK."""

    @task
    def consume(self) -> None:
        call = self.load.consumers.next_call()
        with suppress(TallystickError, WrongMoneyError):  # `timed` has reported the error
            with self.timed("call"):
                self.pay(call)
            self.read(call)

    def pay(self, call: Call) -> None:
        client = self.load.consumers.client  # a Client with batch_captures=True
        expected = self.load.movements  # for the check of the balances
        with self.timed("reserve"):
            hold = client.holds.reserve(
                call.payer_account,
                call.payee_account,
                call.max_cost,
                terms=call.terms,
                quote=call.quote,
                signer=call.payer,
                payee=call.payee,
                expires_in_s=120,
            )
        self.load.consumers.note_hold(call)
        # The capture stays undecided if it fails, or if Locust stops this user.
        expected.captures[hold.id] = Capture(call.payer_account, call.payee_account, call.cost)
        with self.timed("capture"):
            hold.capture(call.cost, final=True, usage=call.usage)
        expected.captured(hold.id, call.cost)

    def read(self, call: Call) -> None:
        client = self.load.consumers.client
        with self.timed("balance"):
            client.accounts.balance(call.payer_account, signer=call.payer)
        with self.timed("history"):
            page = client.history.page(call.payer_account, page_size=10, signer=call.payer)
            if not page.records:
                raise WrongMoneyError(f"the history of {call.payer_account.hex()} is empty")


add_listeners(ConsumerUser)
