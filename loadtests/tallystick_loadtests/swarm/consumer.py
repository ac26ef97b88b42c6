"""What a consumer of AI compute does, through the public SDK.

Each request reserves the most that it may cost, captures the tokens that a real request of the
public trace used, and then reads the balance and the latest history. A token costs one minor unit.
Import this module only after gevent has patched the standard library.
"""

import random
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from tallystick import Client
from tallystick.errors import TallystickError
from tallystick_demo.data import TRACE_ROWS, load_usage
from tallystick_loadtests.errors import WrongMoneyError
from tallystick_loadtests.swarm.directory import LoadDirectory
from tallystick_loadtests.swarm.money import BalanceChanges, Capture

# The hold covers this many more tokens than the request uses, as a limit on output tokens would.
SPARE_TOKENS: Final = 1_000
HOLD_S: Final = 120
HISTORY_RECORDS: Final = 10

Timed = Callable[[str], AbstractContextManager[None]]
"""Reports the duration and the error of a step under a name, and raises the error again."""


class Consumers:
    """The SDK client and the trace that the consumers of one process share."""

    def __init__(self, load: LoadDirectory, changes: BalanceChanges) -> None:
        target = load.target
        self._client = Client(
            target.endpoints, target.genesis, tls=target.ca_pem, batch_captures=True
        )
        self._parties = load.population.parties
        self._changes = changes
        self._tokens = [usage.tokens for usage in load_usage(TRACE_ROWS) if usage.tokens]
        self._random = random.Random()  # noqa: S311 - not a secret

    def close(self) -> None:
        """Waits for the captures in progress."""
        self._client.close()

    def consume(self, timed: Timed) -> None:
        """Pays for one request, and reads the payer's account. A failed step ends the request."""
        payer, payee = self._random.choice(self._parties), self._random.choice(self._parties)
        debit, credit = payer.account_ids[0], payee.account_ids[-1]
        if debit == credit:
            return
        client, signer, tokens = self._client, payer.signer, self._random.choice(self._tokens)
        try:
            with timed("reserve"):
                hold = client.holds.reserve(
                    debit,
                    credit,
                    tokens + SPARE_TOKENS,
                    signer=signer,
                    payee=payee.signer,
                    expires_in_s=HOLD_S,
                )
            # It stays undecided if the capture fails, or if Locust kills this user.
            self._changes.captures[hold.id] = Capture(debit, credit, tokens)
            with timed("capture"):
                hold.capture(tokens, final=True)
            self._changes.captured(hold.id, tokens)
            with timed("balance"):
                client.accounts.balance(debit, signer=signer)
            with timed("history"):
                page = client.history.page(debit, page_size=HISTORY_RECORDS, signer=signer)
                if not page.records:
                    raise WrongMoneyError(f"the history of account {debit.hex()} is empty")
        except (TallystickError, WrongMoneyError):
            return  # `timed` has reported it
