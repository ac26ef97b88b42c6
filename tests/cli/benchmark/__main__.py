"""Measures the commands that read a long history or a profile with many customers.

    python -m tests.cli.benchmark DIRECTORY [CALLS ...] [--only JOB ...]

For each number of calls, builds a one-node ledger in DIRECTORY, unless it is there already. Then
runs each job and its baseline, and prints their processor time, the ratio, and the job's peak
memory. Both times include the start of a command, and neither includes the node's work.
"""

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path

from tests.cli.benchmark.baselines import OWN_TIME
from tests.cli.benchmark.jobs import JOBS
from tests.cli.benchmark.ledger import prepared

# A child's peak memory starts at its parent's, so a small program starts the measured one.
LAUNCHER = """
import os, subprocess, sys
child = subprocess.Popen(sys.argv[1:], stdin=subprocess.DEVNULL, stdout=open("output", "w"))
_, status, usage = os.wait4(child.pid, 0)
print([status, usage.ru_utime + usage.ru_stime, usage.ru_maxrss >> 10])
"""


def measure(directory, command):
    """Returns a program's processor time, and its peak memory in MB."""
    (directory / OWN_TIME).unlink(missing_ok=True)
    launcher = [sys.executable, "-S", "-c", LAUNCHER, *map(str, command)]
    ran = subprocess.run(launcher, cwd=directory, capture_output=True, text=True, check=True)
    status, spent_s, peak_mb = json.loads(ran.stdout)
    assert status == 0, (command, ran.stderr)
    if (own_time := directory / OWN_TIME).exists():
        spent_s = float(own_time.read_text())
    return spent_s, peak_mb


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("directory", type=lambda text: Path(text).absolute())
    parser.add_argument("calls", type=int, nargs="*", default=[20_000, 200_000])
    parser.add_argument("--only", nargs="+", choices=JOBS, default=JOBS, metavar="JOB")
    options = parser.parse_args()
    os.environ["PYTHONPATH"] = str(Path.cwd())  # for the programs of this package
    for calls in options.calls:
        with prepared(options.directory / str(calls), calls) as ledger:
            print(f"{calls:,} calls of {ledger.customers:,} customers")
            for name in options.only:
                with JOBS[name](ledger) as (command, baseline):
                    spent_s, peak_mb = measure(ledger.directory, command)
                    baseline_s, _ = measure(
                        ledger.directory, baseline() if callable(baseline) else baseline
                    )
                print(
                    f"  {name:<20}{spent_s:7.2f} s, baseline{baseline_s:7.2f} s, "
                    f"ratio{spent_s / baseline_s:5.1f},{peak_mb:5} MB",
                    flush=True,
                )


if __name__ == "__main__":
    main()
