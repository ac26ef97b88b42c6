"""A day of a token economy on three nodes: `tallystick demo economy`.

| module | what |
|---|---|
| plan.py | plans the requests: consumer, model, time, way to pay; a pure function |
| offers.py | which models of the public price books are sold, and what changes at noon |
| participants.py | registers everybody: providers, consumers, a bank, an auditor |
| day.py | a day compressed into seconds |
| rate_cards.py | publishes the price books as cards; what applies when |
| acts.py | what all acts share, and what an act is |
| pacing.py | runs requests at their times of the day |
| requests.py | act: requests on priced holds, sized by what past ones came to |
| subsidies.py | act: a city's grants pay shares of what companies of one person ask for |
| metered.py | act: requests that are priced and paid in one step, also under a mandate |
| agents.py | act: agents' keys under one key with a limit a day; the kill switch |
| vouchers.py | act: requests on channels, paid by vouchers that are signed off the ledger |
| corrections.py | act: a refund, a dispute that is half accepted, one that is rejected |
| netting.py | act: providers set off what they owe each other, one cannot pay, only the net moves |
| statements.py | the auditor reads every account's history and makes statements |
| audit.py, sums.py | what each charge should have been, computed anew; what has to add up |
| figures.py, report.py | the outcome, for programs and for people |
| run.py, app.py | from an empty directory to the exit code |

README.md beside this file says what is real and what each check compares.
"""
