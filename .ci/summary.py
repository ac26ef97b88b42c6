"""Prints the duration of each CI step and lists the slowest tests.

This is informational only, so that a slow machine never blocks a merge.

    python .ci/summary.py STEPS REPORT...

STEPS has one tab-separated line per step: the duration in seconds, the result of `gauge.py` at that
time, and the step's name. Each REPORT is a file written by `pytest --junitxml`.
"""

import sys
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree as ET

SLOWEST = 20


def steps(text: str) -> Iterator[str]:
    """Yields one formatted line for each step in the timing journal."""
    for line in text.splitlines():
        seconds, gauge, name = line.split("\t", 2)
        yield f"{clock(float(seconds))}  gauge {gauge} s  {name}"


def slowest(reports: list[Path]) -> Iterator[str]:
    """Yields one formatted line for each of the slowest tests, slowest first."""
    tests = [
        (float(case.get("time", "0")), f"{case.get('classname')}.{case.get('name')}")
        for report in reports
        for case in ET.parse(report).getroot().iter("testcase")  # noqa: S314 - what pytest wrote
    ]
    for seconds, name in sorted(tests, reverse=True)[:SLOWEST]:
        yield f"{clock(seconds)}  {name}"


def clock(seconds: float) -> str:
    """Formats a duration as minutes and seconds."""
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes:3d}m{rest:02d}s"


if __name__ == "__main__":
    _, journal, *reports = sys.argv
    sys.stdout.write("steps\n")
    sys.stdout.writelines(f"{line}\n" for line in steps(Path(journal).read_text()))
    sys.stdout.write("slowest tests\n")
    sys.stdout.writelines(f"{line}\n" for line in slowest([Path(each) for each in reports]))
