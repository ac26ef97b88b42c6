"""The merge check does not count a suite that never ran as passed."""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from tests import tiers

pytestmark = pytest.mark.thorough

ONLY_EXTENDED = ("agents", "containers", "machines", "operations")
PASSING = "import pytest\ndef test_a() -> None: pass\n"
SKIPPING = PASSING + "@pytest.mark.skip\ndef test_b() -> None: pass\n"
SUITES = {"passes": (PASSING, True), "skips": (SKIPPING, False), "is empty": ("x = 1\n", False)}


@pytest.mark.parametrize(("text", "complete"), SUITES.values(), ids=SUITES.keys())
def test_only_a_suite_that_ran_is_complete(
    repository_root: Path, tmp_path: Path, text: str, complete: bool
) -> None:
    (tmp_path / "test_sample.py").write_text(text)
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    report = tmp_path / "report.xml"
    subprocess.run(
        [sys.executable, "-m", "pytest", "-q", str(tmp_path), f"--junitxml={report}"],
        cwd=tmp_path,
        env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},  # plugins take seconds to load
        check=False,
        capture_output=True,
    )
    assert report.is_file()
    answer = subprocess.run(
        [sys.executable, str(repository_root / ".ci/require_complete.py"), str(report)],
        check=False,
        capture_output=True,
        text=True,
    )
    assert (answer.returncode == 0) is complete
    assert ("report.xml" in answer.stderr) is not complete


@pytest.mark.parametrize("name", ["run", "install-packages"])
def test_the_merge_check_is_valid_bash(repository_root: Path, name: str) -> None:
    script = repository_root / ".ci" / name
    subprocess.run(["bash", "-n", str(script)], check=True)
    assert script.stat().st_mode & 0o100


def test_merge_check_runs_the_suites_excluded_from_make_test(repository_root):
    settings = tomllib.loads((repository_root / "pyproject.toml").read_text())
    options = settings["tool"]["pytest"]["ini_options"]
    (expression,) = [each for each in options["addopts"] if each.startswith("-m=")]
    assert expression == f"-m={tiers.QUICK}"
    left_out = set(re.findall(r"not (\w+)", expression))
    assert left_out <= {marker.partition(":")[0] for marker in options["markers"]}
    script = (repository_root / ".ci/run").read_text()
    makefile = (repository_root / "Makefile").read_text()
    recipes = dict(re.findall(r"^([\w-]+):[^\n]*\n((?:\t.*\n)+)", makefile, re.MULTILINE))
    targets = set(re.findall(r"step \d+ ([\w-]+)", script))
    assert {"test", "test-thorough", "test-core", "lint-python", "lint-rust", "demo"} <= targets
    called = [recipes.get(target, "") for target in targets]
    selected = re.findall(r"pytest.* -m (\w+)", "\n".join([script, *called]))
    assert left_out - {"extended", *ONLY_EXTENDED} <= set(selected)


def test_the_summary_names_steps_and_the_slowest_tests(repository_root, tmp_path):
    (tmp_path / "steps.tsv").write_text(
        "75\t0.41\tpassed\tmake build\n4\t0.40\tFAILED\tmake lint\n"
    )
    cases = "".join(f'<testcase classname="a" name="t{n}" time="{n}.2"/>' for n in range(90))
    cases += '<testcase classname="b" name="t" time="1"><failure/></testcase>'
    (tmp_path / "test.xml").write_text(f"<testsuites><testsuite>{cases}</testsuite></testsuites>")
    script = repository_root / ".ci/summary.py"
    command = [sys.executable, str(script), "steps.tsv", "test.xml"]
    answer = subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, text=True)
    lines = answer.stdout.splitlines()
    assert lines[:2] == ["slowest tests", "  1m29s  a.t89"]
    assert lines[1 + 20 :] == [
        "slowest modules",
        " 67m03s  a (test)",
        "  0m01s  b (test)",
        "FAILED b.t",
        "steps, some of which overlap",
        "  1m15s  gauge 0.41 s  passed  make build",
        "  0m04s  gauge 0.40 s  FAILED  make lint",
    ]


def run_ci(repository_root, tmp_path, recipe: str, bash_startup: str = ""):
    """Runs `.ci/run` with one recipe for all of its targets."""
    shutil.copytree(repository_root / ".ci", tmp_path / ".ci")
    (tmp_path / ".ci/gauge.py").write_text("print(0)")
    (tmp_path / "report.xml").write_text('<testsuite tests="1"/>')
    (tmp_path / "Makefile").write_text(f"%:\n\tcp report.xml $(REPORTS); {recipe}\n")
    startup = tmp_path / "startup.sh"
    startup.write_text(bash_startup)
    return subprocess.run(
        [tmp_path / ".ci/run", "--no-install"],
        env={"PATH": os.environ["PATH"], "BASH_ENV": startup},
        check=False,
        capture_output=True,
        text=True,
    )


# What bash 5.2 does once a later child has the process ID of a job that has ended.
FORGET_ENDED_JOBS = """
wait() {
    [ "$1" = "$!" ] || kill -0 "$1" || return 127
    builtin wait "$1"
}
"""
# Kills the shell that runs the background steps, as it begins one of them.
KILL_BACKGROUND_STEPS = """
printf() {
    [ "${2:-}" != test-core ] || kill -KILL $BASHPID
    builtin printf "$@"
}
"""


@pytest.mark.extended
def test_the_merge_check_survives_reused_process_ids(repository_root, tmp_path):
    done = run_ci(repository_root, tmp_path, "true", FORGET_ENDED_JOBS)
    assert done.returncode == 0, done.stderr
    assert "passed  make test-upgrade" in done.stdout


@pytest.mark.extended
def test_the_merge_check_fails_if_background_steps_are_killed(repository_root, tmp_path):
    done = run_ci(repository_root, tmp_path, "true", KILL_BACKGROUND_STEPS)
    assert done.returncode == 1
    assert "FAILED  computing (ended early)" in done.stdout


@pytest.mark.extended
@pytest.mark.parametrize("failing", ["", "docs", "test-core"])
def test_the_merge_check_continues_after_a_failure_and_fails(repository_root, tmp_path, failing):
    done = run_ci(repository_root, tmp_path, f"test $@ != '{failing}'")
    assert done.returncode == (1 if failing else 0), done.stderr
    assert re.findall(r"FAILED  make (.*)", done.stdout) == failing.split()
    assert "passed  make test-upgrade" in done.stdout
    assert "passed  make test-stored" in done.stdout
    assert ("all checks passed" in done.stdout) is (not failing)


def test_no_test_of_the_project_can_be_skipped(repository_root: Path) -> None:
    """A test that skips when something is missing looks as if it passed."""
    skipping = re.compile(
        r"^[^\"'#\n]*\b(mark\.skip|skipif|pytest\.skip|importorskip|xfail)\b", re.MULTILINE
    )
    found = [
        path.relative_to(repository_root)
        for path in (repository_root / "tests").rglob("*.py")
        if skipping.search(path.read_text())
    ]
    assert found == []


@pytest.mark.parametrize("suite", ONLY_EXTENDED)
def test_a_suite_that_ci_leaves_out_is_marked_extended(repository_root, suite):
    sources = {x: x.read_text() for x in (repository_root / "tests").rglob("test_*.py")}
    modules = [path for path, source in sources.items() if f"mark.{suite}" in source]
    assert modules
    assert [path for path in modules if "mark.extended" not in sources[path]] == []
