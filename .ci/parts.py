"""Runs all checks on a release build, in parts, and remembers which parts have passed.

A result counts only for the source on which it was obtained: the content of every file that git
does not ignore. So a second run repeats only the parts that failed, were interrupted, or have not
run since the last edit. Each part must take at most 40 minutes on two slow cores.
"""

import argparse
import hashlib
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from require_complete import complaint
from summary import clock

RESULTS: Final = Path(".build/test-all")
EXTERNAL_DATA: Final = os.environ.get("EXTERNAL_DATA") or "../shared"
# The slow tests of these folders fill a part each.
LARGE_FOLDERS: Final = ("apps", "cli", "cluster", "differential", "node", "simulator")
OTHER_FOLDERS: Final = " ".join(f"--ignore=tests/{each}" for each in LARGE_FOLDERS)
# The tests on emulated machines would exceed one part's time.
LONG_MACHINE_TESTS: Final = {
    "power-cuts-in-changes": "tests/machines/test_membership.py",
    "power-cuts-in-deletion": "tests/machines/test_deletion.py",
    "power-cuts-in-streams": "tests/machines/test_gateway.py",
    "arm": "tests/machines/test_arm.py",
}
OTHER_MACHINE_TESTS: Final = " ".join(f"--ignore={each}" for each in LONG_MACHINE_TESTS.values())
# The arguments of `make` for each part.
PARTS: Final = {
    "quick": "demo test test-stored",
    "lint": "lint docs test-core",
    **{each: f"test-thorough TESTS=tests/{each}" for each in LARGE_FOLDERS},
    "other-folders": f"test-thorough TESTS='{OTHER_FOLDERS}'",
    "last-release": "test-upgrade",
    "install": "test-install",
    "real": "test-real",
    "agents": "test-agents",
    "browser": "test-browser",
    "faults": "test-faults",
    "operations": "test-operations",
    "containers": "test-containers PYTEST_FLAGS=\"-k 'not real_kubelet'\"",
    "kubelet": "test-containers PYTEST_FLAGS='-rP -k real_kubelet'",
    "power-cuts": f"test-machines TESTS='tests/machines {OTHER_MACHINE_TESTS}'",
    **{part: f"test-machines TESTS={path}" for part, path in LONG_MACHINE_TESTS.items()},
    "external": f"test-external EXTERNAL_DATA={shlex.quote(EXTERNAL_DATA)}",
    "fuzzers": "fuzz-again",
    "ageing": "test-ageing",
    "mutants": "test-mutants MUTANTS=",
}
NEED_ROOT: Final = ("test-operations", "test-containers", "test-machines")
INTERRUPTED: Final = 130


class Result(NamedTuple):
    source: str
    has_passed: bool
    duration_s: float


def source_digest() -> str:
    """Hashes the names and contents of the checkout's files, committed or not."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    digest = hashlib.sha256()
    for name in sorted(set(subprocess.check_output(command).split(b"\0"))):
        if (path := Path(os.fsdecode(name))).is_file():
            digest.update(name + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()


def read_result(part: str, source: str) -> Result | None:
    """Returns None unless the part has run to its end on this source."""
    try:
        result = Result(**json.loads((RESULTS / part / "result.json").read_text()))
    except (FileNotFoundError, json.JSONDecodeError):
        return None
    return result if result.source == source else None


def has_passed(part: str, source: str) -> bool:
    result = read_result(part, source)
    return result is not None and result.has_passed


def obstacle(part: str) -> str | None:
    """Returns why a part cannot run on this machine, or None if it can."""
    if PARTS[part].startswith(NEED_ROOT) and os.geteuid() != 0:
        return "it needs root"
    if part == "external" and not Path(EXTERNAL_DATA).is_dir():
        return "it needs EXTERNAL_DATA, see tests/external/README.md"
    return None


def run_part(part: str, source: str) -> None:
    """Runs a part, and records its result unless the source has changed meanwhile."""
    reports, started_s = RESULTS / part, time.monotonic()
    shutil.rmtree(reports, ignore_errors=True)
    reports.mkdir(parents=True)
    print(f"\n=== {part}: make {PARTS[part]}", flush=True)
    # The caller's options could leave out tests, so they are cleared.
    cleared = ("SET=", "TESTS=", "PYTEST_FLAGS=", "PYTEST_ADDOPTS=")
    options = ("--keep-going", "--jobs=1", "CARGO_PROFILE=release", f"REPORTS={reports}")
    status = run_interruptibly(["make", *options, *cleared, *shlex.split(PARTS[part])])
    complaints = [text for text in map(complaint, reports.glob("*.xml")) if text]
    for text in complaints:
        print(text)
    if source_digest() != source:
        print(f"The source changed while {part} ran, so its result does not count.")
        return
    result = Result(source, status == 0 and not complaints, time.monotonic() - started_s)
    (reports / "result.json").write_text(json.dumps(result._asdict()))


def run_interruptibly(command: list[str]) -> int:
    """Returns a command's exit status. An interrupt reaches its tests once, so they clean up."""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, process_group=0) as process:
        try:
            return process.wait()
        except KeyboardInterrupt:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGINT)
            process.wait()
            raise


def print_results(source: str) -> None:
    print("\n=== parts on the present source")
    for part in PARTS:
        if result := read_result(part, source):
            state = "passed" if result.has_passed else "FAILED"
            print(f"{clock(result.duration_s)}  {state:7}  {part}")
        else:
            reason = obstacle(part)
            print(f"{'':7}  NOT RUN  {part}" + (f" ({reason})" if reason else ""))
    print(f"{sum(has_passed(part, source) for part in PARTS)} of {len(PARTS)} parts have passed.")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", help="Default: all that can run on this machine.")
    parser.add_argument("--list", action="store_true", help="Print the default parts as JSON.")
    options = parser.parse_args()
    if unknown := [part for part in options.parts if part not in PARTS]:
        parser.error(f"Unknown part: {unknown[0]}. Expected one of: {', '.join(PARTS)}.")
    selected = options.parts or [part for part in PARTS if not obstacle(part)]
    if options.list:
        print(json.dumps(selected))
        return 0
    for each in (signal.SIGINT, signal.SIGTERM):
        signal.signal(each, signal.default_int_handler)
    try:
        for part in selected:
            if not obstacle(part) and not has_passed(part, source := source_digest()):
                run_part(part, source)
    except KeyboardInterrupt:
        print_results(source_digest())
        print("Interrupted. Run the same command to resume.")
        return INTERRUPTED
    print_results(source := source_digest())
    return 0 if all(has_passed(part, source) for part in selected) else 1


if __name__ == "__main__":
    sys.exit(main())
