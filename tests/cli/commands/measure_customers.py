"""Measures `account import` and `bill` for a provider that owns its customers' accounts.

    python -m tests.cli.commands.measure_customers [CUSTOMERS ...]

For each size, one node gets that many customers, and five usage events for each. The figures are
the commands' processor seconds and peak memory.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import chdir
from pathlib import Path

from tallystick import Client, UsageEvent

PROGRAM = str(Path(sys.executable).with_name("tallystick"))
EVENTS_EACH = 5
SET_UP = (
    "principal new cloud",
    "unit new USD --issuer cloud",
    "account open cloud --unit USD",
    "card publish --from prices.csv --provider cloud --unit USD --in 60 -k cloud",
)
IMPORT = "account import customers.csv --unit USD --overdraft 50USD -k cloud"


def run(line, label=""):
    with subprocess.Popen([PROGRAM, *line.split(), "--json"], stdout=subprocess.PIPE) as process:
        output = process.stdout.read()
        _, status, used = os.wait4(process.pid, 0)
    assert status == 0, output
    if label:
        print(f"  {label:14}{used.ru_utime + used.ru_stime:7.2f} s{used.ru_maxrss / 1024:6.0f} MiB")
    return json.loads(output)


def charge(count):
    with Client.from_profile(key="cloud") as client:
        now_ns = client.now_ns()
        for turn in range(EVENTS_EACH):
            events = (
                UsageEvent(f"e{turn}-{n}", f"c{n}.usd", "h100", {"gpu_second": 3_600}, now_ns)
                for n in range(count)
            )
            for row in client.payments.meter_many(events, "cloud.usd").rows:
                assert row.error is None, row.error


def measure(count):
    print(f"{count:,} customers")
    rows = "".join(f"c{number},{number % 100 - 4}.25\n" for number in range(count))
    Path("customers.csv").write_text(f"id,balance\n{rows}")
    assert run(IMPORT, "import")["imported_now"]["customers"] == count
    assert run(IMPORT, "import again")["imported_before"]["customers"] == count
    run("bill -k cloud", "bill, no sales")
    charge(count)
    for label in ("first bill", "next bill"):
        bill = run("bill -k cloud", label)
        assert bill["sold"] == {"USD": str(count * EVENTS_EACH * 3_600_000_000)}
        assert (len(bill["bills"]), bill["bought"]) == (count, {})
    run("bill c7 -k cloud", "one customer")


def main(counts):
    os.environ["TALLYSTICK_PROFILE"] = "ledger"
    for count in counts:
        with tempfile.TemporaryDirectory() as directory, chdir(directory):
            Path("prices.csv").write_text("model,meter,price,per\nh100,gpu_second,3.60,3600\n")
            run("cluster up --nodes 1 --dir ledger")
            try:
                for line in SET_UP:
                    run(line)
                time.sleep(75)  # the card's notice
                measure(count)
            finally:
                run("cluster down --dir ledger")


if __name__ == "__main__":
    main([*map(int, sys.argv[1:])] or [2_000, 20_000])
