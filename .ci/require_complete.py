"""Fails if a pytest JUnit report has no tests or any skipped test.

Otherwise a suite that skips the tests it cannot run would look as if it had passed.
"""

import sys
from pathlib import Path
from xml.etree import ElementTree as ET


def complaint(report: Path) -> str | None:
    """Returns an error message if the report is empty or has skips, else None.

    Raises:
        OSError: The report cannot be read.
        ET.ParseError: The report is not valid XML.
    """
    suites = list(ET.parse(report).getroot().iter("testsuite"))  # noqa: S314 - what pytest wrote
    tests = sum(int(suite.get("tests", "0")) for suite in suites)
    skipped = sum(int(suite.get("skipped", "0")) for suite in suites)
    if tests == 0 or skipped > 0:
        return f"{report.name}: {tests} tests, {skipped} of them skipped"
    return None


if __name__ == "__main__":
    if len(sys.argv) == 1:
        sys.exit("usage: require_complete.py REPORT...")
    complaints = [text for text in map(complaint, map(Path, sys.argv[1:])) if text]
    if complaints:
        sys.exit("\n".join(complaints))
