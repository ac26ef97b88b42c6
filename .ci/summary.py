"""Prints the slowest tests and modules, the failed tests, and the duration of each CI step.

This is informational only, so that a slow machine never blocks a merge.

    python .ci/summary.py STEPS REPORT...

STEPS has one tab-separated line per step: the duration in seconds, the result of `gauge.py` at that
time, the step's result and its name. Each REPORT is a file written by `pytest --junitxml`.
"""

import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree as ET

SLOWEST_TESTS = 20
SLOWEST_MODULES = 60


def steps(text: str) -> Iterator[str]:
    """Yields one formatted line for each step in the timing journal."""
    for line in text.splitlines():
        seconds, gauge, result, name = line.split("\t")
        yield f"{clock(float(seconds))}  gauge {gauge} s  {result}  {name}"


def tests(reports: list[Path]) -> Iterator[str]:
    """Yields the lines about the slowest tests, the slowest modules and the failed tests."""
    test_ms: Counter[str] = Counter()
    module_ms: Counter[str] = Counter()
    failed = []
    for report in reports:
        for case in ET.parse(report).getroot().iter("testcase"):  # noqa: S314 - what pytest wrote
            name = f"{case.get('classname')}.{case.get('name')}"
            test_ms[name] = round(1000 * float(case.get("time", "0")))
            module_ms[f"{case.get('classname')} ({report.stem})"] += test_ms[name]
            if any(child.tag in {"failure", "error"} for child in case):
                failed.append(f"FAILED {name}")
    yield "slowest tests"
    yield from (f"{clock(ms / 1000)}  {x}" for x, ms in test_ms.most_common(SLOWEST_TESTS))
    yield "slowest modules"
    yield from (f"{clock(ms / 1000)}  {x}" for x, ms in module_ms.most_common(SLOWEST_MODULES))
    yield from failed


def clock(seconds: float) -> str:
    """Formats a duration as minutes and seconds."""
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes:3d}m{rest:02d}s"


if __name__ == "__main__":
    _, journal, *reports = sys.argv
    sys.stdout.writelines(f"{line}\n" for line in tests([Path(each) for each in reports]))
    sys.stdout.write("steps, some of which overlap\n")
    sys.stdout.writelines(f"{line}\n" for line in steps(Path(journal).read_text()))
