"""A pytest plugin that runs each mutant's tests until one fails, in forks of one process.

A failure counts only if the test passes alone without the mutant. A test that hangs has failed.
"""

import json
import multiprocessing
import os
import signal
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from _pytest.runner import runtestprotocol
from mutation_switch import SWITCH
from tests.apps.gateway.prepared_database import prepared_files
from tests.mutation.workspace import PLAN, Result, inputs, save_result

_FORK = multiprocessing.get_context("fork")
_WORKERS = int(os.environ.get("MUTATION_WORKERS", os.cpu_count() + 1))
_NO_MUTANT = -1
_FAILED, _PASSED = "failed", "passed"
# A test hangs after this time plus a multiple of its recorded cost.
_PATIENCE_S, _PATIENCE_FACTOR = 8, 4


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session):
    if session.testsfailed:
        return None  # pytest reports the errors of the collection
    plan, position = json.loads(PLAN.read_text()), _FORK.Value("i", 0)
    prepared_files()  # once, instead of in each fork
    workers = [_Worker(session, plan, position) for _ in range(_WORKERS)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    session.testsfailed = sum(each.exitcode != 0 for each in workers)
    return True


class _Worker(_FORK.Process):
    def __init__(self, session, plan, position):
        super().__init__()
        self._items = {each.nodeid: each for each in session.items}
        self._trials, self._costs_s, self._position = plan["trials"], plan["costs_s"], position
        self._passing_alone = set()

    def run(self):
        while trial := self._take_trial():
            number, key, code, tests = trial
            killer = self._find_killer(number, [each for each in tests if each in self._items])
            save_result(key, Result(inputs(code, [killer] if killer else tests), killer))

    def _take_trial(self):
        with self._position.get_lock():
            index, self._position.value = self._position.value, self._position.value + 1
        if index >= len(self._trials):
            return None
        if index % 100 == 0:
            print(f"Trying mutant {index + 1} of {len(self._trials)}.", flush=True)
        return self._trials[index]

    def _find_killer(self, number, tests):
        while tests and (failed := self._first_failure(number, tests)):
            if failed in self._passing_alone or not self._first_failure(_NO_MUTANT, [failed]):
                self._passing_alone.add(failed)
                return failed
            print(f"{failed} also fails alone without a mutant.", flush=True)
            tests = tests[tests.index(failed) + 1 :]
        return None

    def _first_failure(self, number, tests):
        reader, writer = _FORK.Pipe(duplex=False)
        with reader, tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
            trial = _Trial(number, [self._items[each] for each in tests], directory, writer)
            with writer:
                trial.start()
            try:
                return next((x for x in tests if self._outcome(trial, reader, x) != _PASSED), None)
            finally:
                trial.kill_with_children()

    def _outcome(self, trial, reader, test):
        deadline_s = trial.clock_s() + _PATIENCE_S + _PATIENCE_FACTOR * self._costs_s[test]
        with suppress(EOFError):
            while trial.clock_s() < deadline_s:
                if reader.poll(1):
                    return reader.recv()
        return _FAILED


class _Trial(_FORK.Process):
    """Runs tests with one mutant, and sends the outcome of each."""

    def __init__(self, number, items, directory, writer):
        super().__init__()
        self._number, self._items, self._directory, self._writer = number, items, directory, writer

    def run(self):
        SWITCH.activate(self._number)
        tempfile.tempdir = os.environ["TMPDIR"] = self._directory
        with Path(os.devnull).open("w") as null:
            os.dup2(null.fileno(), 1)
            os.dup2(null.fileno(), 2)
        self._items[0].config.pluginmanager.register(_FailureSender(self._writer))
        for item, following in zip(self._items, [*self._items[1:], None], strict=True):
            runtestprotocol(item, log=False, nextitem=following)
            self._writer.send(_PASSED)
        signal.pause()

    def clock_s(self):
        """Returns a time that stands still while the process waits for a busy processor."""
        waited_ns = int(Path(f"/proc/{self.pid}/schedstat").read_text().split()[1])
        return time.monotonic() - waited_ns / 1e9

    def kill_with_children(self):
        process = psutil.Process(self.pid)
        process.suspend()
        for each in (*process.children(recursive=True), process):
            with suppress(psutil.NoSuchProcess):
                each.kill()
        self.join()


class _FailureSender:
    """Reports a failure before pytest formats it and tears down, which both take long."""

    def __init__(self, writer):
        self._writer = writer

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call):
        if call.excinfo:
            self._writer.send(_FAILED)
            signal.pause()
