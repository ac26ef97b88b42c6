"""`tallystick bridge`: an agent that carries payments from one ledger to another.

    from tallystick_bridge import Relayer, Settings, run

A payer reserves money for the agent and names a payee on another ledger. The agent pays there and
captures here, or gives the money back. It is a client of both ledgers and stores nothing itself.
docs/guides/cross-ledger.md is its manual, and `payment_worker.py` says why each payment is made once.

    around    commands, relayer, metrics,      the process and its ports
              http_server
              status                           what is under way, read from the ledgers
    core      payment_worker                   pays or gives back, in rounds
              refunds                          passes refunds on to payers
              holds, deliveries                what waits here, and what was done there
              routes, ledgers, settings        the terms of a route, and its two ledgers
"""

from tallystick_bridge.relayer import Relayer, run
from tallystick_bridge.settings import Settings

Agent = Relayer  # its name until 0.3

__all__ = ["Agent", "Relayer", "Settings", "run"]
