"""The rate card and the batches of the Locust users that send usage events.

Import this module only after gevent has patched the standard library.
"""

import random
import threading
import time
import uuid
from typing import Final

from tallystick import CardId, Client, NameKind, Price
from tallystick_cluster.funded_principals import Party
from tallystick_ledger.ids import NO_ID, NS_PER_S
from tallystick_ledger.limits import PRICE_UNITS
from tallystick_loadtests.errors import SetupFailedError
from tallystick_loadtests.swarm.money import EVENT_METER, EVENT_PRICE, SentEvent

BATCH_EVENTS: Final = 100
# Of these, the last few are delivered a second time in the same batch.
REPEATED_EVENTS: Final = 5
_MAX_SECONDS: Final = 60
_NOTICE_S: Final = 70.0


class UsageEvents:
    """Makes one process's events. The provider charges its other accounts, and pays its last.

    Each process sells a model of its own, so that no two publish competing cards at once.
    """

    def __init__(self, client: Client, provider: Party, worker_index: int) -> None:
        self._client, self._provider, self._model = client, provider, f"gpu-{worker_index}"
        self._random = random.Random()  # noqa: S311 - not a secret
        self._lock, self._has_prices = threading.Lock(), False

    def wait_for_prices(self) -> None:
        """Publishes the rate card, unless an earlier run has, and waits for it to take effect."""
        with self._lock:
            if not self._has_prices:
                time.sleep(max(0, self._publish() - time.time_ns()) / NS_PER_S)
                self._has_prices = True

    def _publish(self) -> int:
        client, signer = self._client, self._provider.signer
        wanted = (NameKind.MODEL, self._model), (NameKind.METER, EVENT_METER)
        names = client.names.ensure(wanted, signer=signer)
        model, meter = (names[each] for each in wanted)
        lines = [Price(CardId(NO_ID), model, meter, EVENT_PRICE * PRICE_UNITS)]
        *customers, revenue = self._provider.account_ids
        account = client.accounts.get(revenue, signer=signer)
        if account is None or not customers:
            raise SetupFailedError("usage events need a party with at least two accounts")
        card = client.cards.find(account.unit, lines, signer=signer)
        if card is None:
            client.cards.publish(account.unit, lines, effective_in_s=_NOTICE_S, signer=signer)
            return self._publish()
        return card.effective_from_ns

    def next_batch(self) -> list[SentEvent]:
        """Returns distinct events that have just happened."""
        batch, now_ns = uuid.uuid4().hex, time.time_ns()
        customers = self._random.choices(self._provider.account_ids[:-1], k=BATCH_EVENTS)
        seconds = self._random.choices(range(1, _MAX_SECONDS), k=BATCH_EVENTS)
        return [
            SentEvent(f"{batch}-{row}", account.hex(), self._model, count, now_ns)
            for row, (account, count) in enumerate(zip(customers, seconds, strict=True))
        ]
