"""A demo in which three nodes settle real LLM usage, survive a leader crash and verify that nothing
was lost.

| module | purpose |
|---|---|
| plan.py | assigns each request a consumer, provider and price; a pure function |
| population.py | registers principals, keys, units and accounts, and issues deposits |
| settle.py | reserves and captures each request through the SDK, and records the receipts |
| outage.py | kills the leader with SIGKILL, restarts it and measures the outage |
| replay.py | replays the log in a stopped node's data directory |
| checks.py | the result of a check |
| proofs.py | compares the nodes' data with the receipts and the trace |
| report.py | prints the results |
| app.py | `tallystick demo` |

The requests, their sizes and the skew between consumers are real. Consumers, providers, prices and
the assignment of requests are synthetic, as the output states.
"""

import tallystick_ledger  # noqa: F401 - installs the aliases of moved modules
