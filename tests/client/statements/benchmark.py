"""Measures the processor time of booking and of reports, on a month of synthetic charges.

python -m tests.client.statements.benchmark FILE CHARGES

There are 10,000 customers with one API key each, and 8 models, all in random order. The first
customer makes 30 % of the calls. A file that exists is only queried.
"""

import resource
import sys
import time
from dataclasses import replace
from datetime import UTC
from pathlib import Path
from random import Random

from tests.client.statements.calls import LEDGER, OWNER, SHOP, UNIT, Calls, an_id

from tallystick.statements import reports
from tallystick.statements.reports import Dimension, Selection
from tallystick.statements.sqlite_projection import Projection
from tallystick.texts.timestamps import month_of, parse_zone

CUSTOMERS = [an_id(number) for number in range(10_000)]
MODELS = [an_id(20_000 + number) for number in range(8)]
TAG = an_id(30_000)
TAGS = {each: each[::-1] for each in CUSTOMERS}
AMOUNT = 300_000
PAGE_CHARGES = 500
LARGE_SHARE = 0.3


def pages(account, count, tags=TAGS, models=MODELS, used=None, *, turn=0, turns=1, zone=UTC):
    """Yields pages of calls, from the start of the month until now. `tags` has the tag of each
    customer's API key. Accounts take `turns`, so that no two records have one sequence number.

    It patches one encoded call, which is faster than encoding each.
    """
    rng, template, customers = Random(turn), Calls(account), [*tags]
    template.charge(1, CUSTOMERS[0], AMOUNT, MODELS[0], TAG, used)
    reserve, capture = template.entries
    end = time.time_ns()
    start = max(month_of(end)[0], month_of(end, zone)[0])  # the month of reports in either zone
    for first in range(0, count, PAGE_CHARGES):
        page = []
        for number in range(first, min(first + PAGE_CHARGES, count)):
            payer = customers[0] if rng.random() < LARGE_SHARE else rng.choice(customers)
            model, hold, place = rng.choice(models), rng.randbytes(16), number * turns + turn
            at_ns = start + (end - start) // count * (number + 1)
            data = reserve.data.replace(CUSTOMERS[0], payer)
            conts = reserve.conts.replace(MODELS[0], model).replace(TAG, tags[payer])
            own = {"sequence": 2 * place + 1, "timestamp_ns": at_ns}
            page.append(replace(reserve, data=data, conts=conts, made=hold, **own))
            effects = tuple(replace(e, debit_account=payer, origin=hold) for e in capture.effects)
            data = capture.data.replace(reserve.made, hold)
            own = {"sequence": 2 * place + 2, "timestamp_ns": at_ns + 1}
            page.append(replace(capture, data=data, effects=effects, **own))
        yield page


def book(projection, account, count):
    projection.add(account, OWNER, UNIT)
    spent_s = 0
    for number, page in enumerate(pages(account, count), 1):
        began = time.process_time()
        projection.book(account, page, 0)
        spent_s += time.process_time() - began
        if (done := number * PAGE_CHARGES) % 100_000 == 0 or done >= count:
            print(f"booked {done:,}: {spent_s / done * 1000:.3f} ms a charge", flush=True)


def query(projection, account):
    zone = parse_zone("Asia/Kathmandu")
    month = Selection([account], *month_of(time.time_ns(), zone))
    own = replace(month, customers=CUSTOMERS[:1])
    day, model = Dimension.DAY, Dimension.MODEL
    for name, work in {
        "reference loop of 1,000,000 turns": lambda: sum(each for each in range(10**6)),
        "by customer": lambda: reports.sums(projection, month, Dimension.CUSTOMER),
        "by API key": lambda: reports.sums(projection, month, Dimension.END_USER),
        "by day and model": lambda: reports.sums(projection, month, day, model, zone=zone),
        "one customer by day": lambda: reports.sums(projection, own, day, model, zone=zone),
        "a page of charges": lambda: reports.charges(projection, month),
        "a page of one customer": lambda: reports.charges(projection, own),
        "one charge": lambda: reports.charge(projection, month, 5),
        "check": lambda: reports.check(projection, account),
    }.items():
        began = time.process_time()
        work()
        print(f"{name}: {time.process_time() - began:.3f} s")


def main(path, count):
    is_new = not Path(path).exists()
    with Projection(path, LEDGER) as projection:
        if is_new:
            book(projection, SHOP, int(count))
        query(projection, SHOP)
    peak_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
    print(f"{peak_mb} MB of memory, {Path(path).stat().st_size >> 20} MB on disk")


if __name__ == "__main__":
    main(*sys.argv[1:])
