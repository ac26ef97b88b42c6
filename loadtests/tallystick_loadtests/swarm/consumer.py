"""The SDK client and the calls of Locust's consumers.

Import this module only after gevent has patched the standard library.
"""

import random
from dataclasses import dataclass
from typing import Final

from tallystick import AccountId, Client, Signer
from tallystick_demo.data import TRACE_ROWS, load_usage
from tallystick_loadtests.swarm.directory import LoadDirectory

# The hold covers this many more tokens than the request uses, as a limit on output tokens would.
SPARE_TOKENS: Final = 1_000


@dataclass(frozen=True, slots=True)
class Call:
    """A model call between two parties, with the tokens of a request of the public trace."""

    payer: Signer
    payer_account: AccountId
    payee: Signer
    payee_account: AccountId
    tokens: int

    @property
    def max_tokens(self) -> int:
        return self.tokens + SPARE_TOKENS


class Consumers:
    """The SDK client and the trace that the consumers of one process share."""

    def __init__(self, load: LoadDirectory) -> None:
        target = load.target
        self.client = Client(
            target.endpoints, target.genesis, tls=target.ca_pem, batch_captures=True
        )
        self._parties = load.population.parties
        self._tokens = [usage.tokens for usage in load_usage(TRACE_ROWS) if usage.tokens]
        self._random = random.Random()  # noqa: S311 - not a secret

    def close(self) -> None:
        """Waits for the captures in progress."""
        self.client.close()

    def next_call(self) -> Call:
        """Returns a random call. A load with a single party pays between that party's accounts."""
        parties = self._parties
        payer, payee = self._random.sample(parties, 2) if len(parties) > 1 else parties * 2
        tokens = self._random.choice(self._tokens)
        return Call(payer.signer, payer.account_ids[0], payee.signer, payee.account_ids[-1], tokens)
