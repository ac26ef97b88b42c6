"""The merge check does not count a suite that never ran as passed."""

import os
import re
import subprocess
import sys
import tomllib
from collections import Counter
from pathlib import Path

import pytest
from tests import parts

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
    assert re.fullmatch(r"-m=not \w+( and not \w+)*", expression)
    left_out = set(re.findall(r"not (\w+)", expression))
    assert left_out <= {marker.partition(":")[0] for marker in options["markers"]}
    script = (repository_root / ".ci/run").read_text()
    makefile = (repository_root / "Makefile").read_text()
    recipes = dict(re.findall(r"^([\w-]+):[^\n]*\n((?:\t.*\n)+)", makefile, re.MULTILINE))
    targets = set(re.findall(r'" make ([\w-]+)', script))
    assert {"test", "test-thorough", "test-core", "lint", "demo"} <= targets
    called = [recipes[target] for target in targets]
    selected = re.findall(r"pytest.* -m (\w+)", "\n".join([script, *called]))
    assert left_out <= set(selected)


def test_the_summary_names_steps_and_the_slowest_tests(repository_root, tmp_path):
    (tmp_path / "steps.tsv").write_text("75\t0.41\tmake build\n4\t0.40\tmake lint\n")
    cases = "".join(f'<testcase classname="a" name="t{n}" time="{n}.2"/>' for n in range(90))
    (tmp_path / "test.xml").write_text(f"<testsuites><testsuite>{cases}</testsuite></testsuites>")
    script = repository_root / ".ci/summary.py"
    command = [sys.executable, str(script), "steps.tsv", "test.xml"]
    answer = subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, text=True)
    lines = answer.stdout.splitlines()
    assert lines[:3] == [
        "steps",
        "  1m15s  gauge 0.41 s  make build",
        "  0m04s  gauge 0.40 s  make lint",
    ]
    assert lines[3:5] == ["slowest tests", "  1m29s  a.t89"]
    assert len(lines) == 4 + 20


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


def test_three_shards_cover_all_thorough_tests(repository_root):
    modules = (repository_root / "tests").rglob("test_*.py")
    thorough = [each for each in modules if "mark.thorough" in each.read_text()]
    names = [f"{each.relative_to(repository_root)}::test" for each in thorough]
    rotating = [each for each in names if not each.startswith(parts.EVERY_PART)]
    sizes = Counter(x for x in range(parts.COUNT) for each in rotating if parts.includes(x, each))
    assert sizes.total() == len(rotating)
    assert set(sizes) == set(range(parts.COUNT))
    assert min(sizes.values()) > len(rotating) / 6
    script = (repository_root / ".ci/run").read_text()
    assert set(re.findall(r"^    (\d)\) step", script, re.MULTILINE)) == set(map(str, sizes))


@pytest.mark.parametrize("folder", ["ageing", "console", "gateway", "hostile", "gateway/top_up"])
def test_every_part_has_the_tests_of_money_and_access(repository_root, folder):
    assert (repository_root / "tests" / folder).is_dir()
    assert all(parts.includes(x, f"tests/{folder}/test_new.py::test") for x in range(parts.COUNT))
