"""Measures the processor time of booking and of reports, on a month of synthetic charges.

python -m tests.client.statements.benchmark FILE CHARGES [ACCOUNT LEDGER]

There are 10,000 customers with one API key each, and 8 models, all in random order. A file that
exists is only queried. With the hex IDs of a real account and ledger, `bill` can read the file.
"""

import resource
import sys
import time
from dataclasses import replace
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
PAGE_CHARGES = 500
LARGE_SHARE = 0.3


def pages(account, count, customers=CUSTOMERS, models=MODELS, *, turn=0, turns=1):
    """Yields pages of calls. It patches one encoded call, which is faster than encoding each.

    Several accounts take `turns`, so that no two records have the same sequence number.
    """
    rng, template = Random(turn), Calls(account)
    template.charge(1, CUSTOMERS[0], 300_000, MODELS[0], TAG)
    reserve, capture = template.entries
    end = time.time_ns()
    start = month_of(end)[0]
    for first in range(0, count, PAGE_CHARGES):
        page = []
        for number in range(first, min(first + PAGE_CHARGES, count)):
            payer = customers[0] if rng.random() < LARGE_SHARE else rng.choice(customers)
            model, hold, place = rng.choice(models), rng.randbytes(16), number * turns + turn
            at_ns = start + (end - start) // count * number
            data = reserve.data.replace(CUSTOMERS[0], payer)
            conts = reserve.conts.replace(MODELS[0], model).replace(TAG, payer[::-1])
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


def main(path, count, account=None, ledger=None):
    account = bytes.fromhex(account) if account else SHOP
    is_new = not Path(path).exists()
    with Projection(path, bytes.fromhex(ledger) if ledger else LEDGER) as projection:
        if is_new:
            book(projection, account, int(count))
        query(projection, account)
    peak_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
    print(f"{peak_mb} MB of memory, {Path(path).stat().st_size >> 20} MB on disk")


if __name__ == "__main__":
    main(*sys.argv[1:])
