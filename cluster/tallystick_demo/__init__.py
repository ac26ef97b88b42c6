"""A demo in which three nodes settle real LLM usage, survive a leader crash and verify that nothing
was lost.

| module | purpose |
|---|---|
| request_plan.py | assigns each request a consumer, provider and price; a pure function |
| participants.py | registers principals, keys, units and accounts, and issues deposits |
| request_settlement.py | reserves and captures each request, and records the receipts |
| leader_outage.py | kills the leader with SIGKILL, restarts it and measures the outage |
| log_replay.py | replays the log in a stopped node's data directory |
| check_results.py | the result of a check |
| log_checks.py | compares the nodes' data with the receipts and the trace |
| report.py | prints the results |
| app.py | `tallystick demo` |

The requests, their sizes and the skew between consumers are real. Consumers, providers, prices and
the assignment of requests are synthetic, as the output states.
"""
