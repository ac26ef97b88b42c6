"""Mutates the modules that decide about money, access or durability, and lists the survivors.

The first run records which quick tests can notice each mutant. Without paths, a run starts afresh
after any change to Python code, and otherwise resumes. With paths, it records only the test modules
that have changed, and keeps the results for unchanged modules and tests.
"""

import argparse
import json
import marshal
import os
import re
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from functools import cache
from itertools import accumulate
from pathlib import Path

from _pytest.config import ExitCode
from tests import tiers
from tests.mutation import workspace
from tests.mutation.operators import instrument
from tests.mutation.workspace import ROOT, digest, file_digest, module_of


def compile_modules(paths):
    """Saves the instrumented modules, and returns their mutants in numerical order."""
    mutants, modules = [], {}
    for path in paths:
        tree, found = instrument(path, (ROOT / path).read_text(), len(mutants))
        modules[str(ROOT / path)] = marshal.dumps(compile(tree, ROOT / path, "exec"))
        mutants += found
    workspace.CODE.write_bytes(marshal.dumps((len(mutants), modules)))
    return mutants


def run_pytest(plugin, arguments, **variables):
    variables |= {"PYTHONPATH": workspace.FOLDER / "startup", "MUTATION_CODE": workspace.CODE}
    command = [sys.executable, "-m", "pytest", "-q", "-p", f"tests.mutation.{plugin}", *arguments]
    # Once a wheel's build has left its metadata in the checkout, pytest would rewrite the product's
    # assertions as a plugin's, and load those modules without their mutants.
    command.append("--assert=plain")
    return subprocess.call(command, cwd=ROOT, env=os.environ | variables)


def python_files():
    """Returns the digest of each Python file that git does not ignore."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*.py"]
    paths = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return {path: file_digest(path) for path in paths if file_digest(path)}


@cache
def words_of(text):
    return {each[:6] for each in re.findall("[a-z]{4,}", text.lower())}


def record(mutants, arguments):
    """Runs quick tests. Returns the cost of each that has passed, with the mutants that it can
    notice, and the modules in which a test has failed.
    """
    with tempfile.TemporaryDirectory() as output:
        status = run_pytest("recording", arguments, MUTATION_OUTPUT=output)
        lines = [x for file in Path(output).glob("*.jsonl") for x in file.read_text().splitlines()]
    if status not in {ExitCode.OK, ExitCode.TESTS_FAILED, ExitCode.NO_TESTS_COLLECTED}:
        sys.exit("The recording did not finish.")
    tests, failing = {}, set()
    for test, has_failed, cost_s, numbers in map(json.loads, lines):
        if has_failed:
            failing.add(module_of(test))
        elif numbers:
            tests[test] = cost_s, [mutants[each].key for each in numbers]
    return tests, failing


def updated_recording(mutants, *, is_whole_run):
    files, keys = python_files(), [each.key for each in mutants]
    source = digest([*files.values(), *keys])
    saved = json.loads(workspace.RECORDING.read_text()) if workspace.RECORDING.exists() else None
    if saved is None or (is_whole_run and saved["source"] != source):
        saved, arguments = {"source": source, "keys": keys, "tests": {}}, ["-n", "3"]
    else:
        same = {path for path, _ in files.items() & saved["files"].items()}
        saved["tests"] = {x: y for x, y in saved["tests"].items() if module_of(x) in same}
        arguments = [x for x in files if x not in same and tiers.has_quick_tests(ROOT / x)]
    tests, failing = record(mutants, arguments) if arguments else ({}, set())
    saved["tests"] |= tests
    saved["files"] = files | dict.fromkeys(failing, "")  # so the next run records these again
    workspace.RECORDING.write_text(json.dumps(saved))
    return saved


class Planner:
    """Chooses the tests for each mutant, and knows which saved results still hold."""

    def __init__(self, recording, max_seconds):
        self._source, self._recorded_keys = recording["source"], set(recording["keys"])
        self._max_seconds = max_seconds
        self.costs_s = {test: cost_s for test, (cost_s, _) in recording["tests"].items()}
        self._results = workspace.saved_results()
        self._tests = defaultdict(set)  # by a mutant's key, and by its path
        for test, (_, keys) in recording["tests"].items():
            for key in keys:
                self._tests[key].add(test)
                self._tests[key.partition(":")[0]].add(test)

    def tests_for(self, mutant):
        """Returns the last killer first, and then cheap tests with names like the mutant's."""
        last = self._results.get(mutant.key)
        words = words_of(mutant.key)

        def rank(test):
            similarity = len(words & words_of(test))
            return not (last and test == last.killer), (self.costs_s[test] + 0.02) / 3**similarity

        is_recorded = mutant.key in self._recorded_keys
        tests = self._tests[mutant.key] or (() if is_recorded else self._tests[mutant.path])
        ranked = sorted(sorted(tests), key=rank)
        starts_s = accumulate((self.costs_s[each] for each in ranked), initial=0)
        return [
            x for x, start_s in zip(ranked, starts_s, strict=False) if start_s < self._max_seconds
        ]

    def trial_for(self, mutant):
        """Returns the inputs' digest and the tests, or None if the saved result still holds."""
        code, tests = digest([self._source, file_digest(mutant.path)]), self.tests_for(mutant)
        last = self._results.get(mutant.key)
        if last and last.inputs == workspace.inputs(code, [last.killer] if last.killer else tests):
            return None
        return code, tests


def try_mutants(numbered, planner):
    trials = [(n, each.key, *trial) for n, each in numbered if (trial := planner.trial_for(each))]
    for _, key, code, tests in trials:
        if not tests:
            workspace.save_result(key, workspace.Result(workspace.inputs(code, []), None))
    if trials := [each for each in trials if each[-1]]:
        workspace.PLAN.write_text(json.dumps({"trials": trials, "costs_s": planner.costs_s}))
        modules = sorted({module_of(test) for *_, tests in trials for test in tests})
        if run_pytest("trials", ["--capture=sys", *modules]) != ExitCode.OK:
            sys.exit("The trials did not finish. Run the same command to resume.")


def report(mutants, areas, reasons, planner):
    """Prints the survivors and a table, and returns the number of survivors without a reason."""
    results, counts = workspace.saved_results(), defaultdict(Counter)
    for each in mutants:
        if each.key in reasons:
            state = "harmless"
        elif results[each.key].killer:
            state = "killed"
        else:
            state = "survived"
            print(f"{each.path}:{each.line} ({len(planner.tests_for(each))} tests) {each.name}")
        counts[areas[each.path]].update(("mutants", state))
    counts["all"] = sum(counts.values(), Counter())
    columns = "mutants", "killed", "harmless", "survived"
    print(f"\n{'':10}" + "".join(f"{name:>10}" for name in columns))
    for area, row in counts.items():
        print(f"{area:10}" + "".join(f"{row[name]:10}" for name in columns))
    return counts["all"]["survived"]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("paths", nargs="*", help="Modules, folders or areas of modules.toml.")
    parser.add_argument(
        "--seconds",
        type=float,
        default=float("inf"),
        help="Recorded test time after which a mutant counts as a survivor. Default: no limit.",
    )
    options, areas, reasons = parser.parse_args(), workspace.listed_modules(), workspace.reasons()
    paths = set()
    for each in options.paths or [""]:
        if not (found := {x for x in areas if Path(x).is_relative_to(each) or areas[x] == each}):
            parser.error(f"{each} is not in tests/mutation/modules.toml.")
        paths |= found
    workspace.BUILD.mkdir(parents=True, exist_ok=True)
    mutants = compile_modules(areas)
    planner = Planner(updated_recording(mutants, is_whole_run=not options.paths), options.seconds)
    selected = [(number, each) for number, each in enumerate(mutants) if each.path in paths]
    try_mutants([(n, each) for n, each in selected if each.key not in reasons], planner)
    if report([each for _, each in selected], areas, reasons, planner):
        sys.exit("Give each survivor a quick test, or a reason in tests/mutation/harmless/.")


if __name__ == "__main__":
    main()
