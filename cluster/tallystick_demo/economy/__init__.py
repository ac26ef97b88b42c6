"""The economy demo: one simulated day of LLM billing at real prices.

| module | purpose |
|---|---|
| plan.py | assigns each request a consumer, model, time and payment method; a pure function |
| offers.py | the models on sale, their catalog prices, and the price change at noon |
| participants.py | registers providers, consumers, a bank and an auditor |
| day.py | compresses a day into seconds |
| rate_cards.py | publishes catalog prices as rate cards and finds the card in effect |
| acts.py | the base class and shared context of the scenarios |
| pacing.py | starts requests at their scheduled times |
| requests.py | scenario: priced holds, sized from past captures |
| subsidies.py | scenario: a city's grants subsidize one-person companies |
| metered.py | scenario: requests priced and paid in one step, some under a mandate |
| agents.py | scenario: delegated agent keys with a daily limit and a kill switch |
| vouchers.py | scenario: payment channels with vouchers signed off the ledger |
| corrections.py | scenario: a refund, a half-accepted dispute and a rejected dispute |
| netting.py | scenario: providers net their mutual debts, and one member defaults |
| statements.py | the auditor builds statements from every account's history |
| audit.py, sums.py | recomputes every charge and checks that the totals add up |
| figures.py, report.py | the results, as JSON and as text |
| run.py, app.py | the run from start to finish, and the command |

README.md in this package explains which data is real and what each check compares.
"""
