"""The economy demo: one simulated day of LLM billing at real prices.

| module | purpose |
|---|---|
| request_plan.py | assigns each request a consumer, model, time and payment method |
| model_prices.py | the models on sale, their catalog prices, and the price change at noon |
| participants.py | registers providers, consumers, a bank and an auditor |
| simulated_day.py | compresses a day into seconds |
| rate_cards.py | publishes catalog prices as rate cards and finds the card in effect |
| scenario_base.py | the base class and shared context of the scenarios |
| job_scheduler.py | starts requests at their scheduled times |
| hold_payments.py | scenario: priced holds, sized from past captures |
| subsidies.py | scenario: a city's grants subsidize one-person companies |
| metered_payments.py | scenario: requests priced and paid in one step, some under a mandate |
| agents.py | scenario: delegated agent keys with a daily limit and a kill switch |
| vouchers.py | scenario: payment channels with vouchers signed off the ledger |
| corrections.py | scenario: a refund, a half-accepted dispute and a rejected dispute |
| netting.py | scenario: providers net their mutual debts, and one member defaults |
| statements.py | the auditor builds statements from every account's history |
| audit.py | recomputes every charge |
| report_statistics.py, report.py | the results, as JSON and as text |
| run.py, app.py | the run from start to finish, and the command |

README.md in this package explains which data is real and what each check compares.
"""
