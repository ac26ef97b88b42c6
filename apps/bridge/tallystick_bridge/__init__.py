"""The relayer (`tallystick bridge`), which carries payments between ledgers.

    from tallystick_bridge import Relayer, Settings, run

A payer places a hold for the relayer and names a payee on another ledger. The relayer pays the
payee and captures the hold, or else releases it. It is a stateless client of both ledgers. See
docs/guides/cross-ledger.md for usage, and `payment_worker.py` for why no payment is made twice.

    outer     commands, relayer, metrics,      the process and its ports
              http_server
              status                           pending payments, read from the ledgers
    core      payment_worker                   pays or returns holds, in rounds
              refunds                          forwards refunds to payers
              holds, deliveries                incoming holds, and outgoing transfers
              routes, ledgers, settings        a route's terms and its two ledgers
"""

from tallystick_bridge.relayer import Relayer, run
from tallystick_bridge.settings import Settings

__all__ = ["Relayer", "Settings", "run"]
