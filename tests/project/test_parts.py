"""`make test-all` repeats exactly the parts that have not passed on the present source."""

import json
import re
import signal
import subprocess
import sys

import pytest
from tests.cluster.nodes import until
from tests.tiers import SUITES

pytestmark = pytest.mark.thorough

# Logs each target, and runs the script that a test has given it.
MAKEFILE = """\
Makefile: ;
%:
\t@echo $@ $(CARGO_PROFILE) $(SET) $(TESTS) >>.build/made
\t@test ! -e .build/$@.sh || REPORTS=$(REPORTS) sh .build/$@.sh
"""
THREE = ("real", "browser", "faults")


class Checkout:
    def __init__(self, folder, script):
        self.folder, self._script, self.output = folder, script, ""
        (folder / ".build").mkdir()
        (folder / ".gitignore").write_text(".build\n")
        (folder / "Makefile").write_text(MAKEFILE)
        subprocess.run(["git", "init", "-q"], cwd=folder, check=True)

    def on_target(self, target, script):
        (self.folder / f".build/{target}.sh").write_text(script)

    def start(self, *arguments):
        (self.folder / ".build/made").write_text("")
        command = [sys.executable, self._script, *arguments]
        return subprocess.Popen(command, cwd=self.folder, stdout=subprocess.PIPE, text=True)

    def run(self, *arguments):
        """Returns the exit status, and the targets that were made."""
        process = self.start(*arguments)
        self.output, _ = process.communicate()
        return process.returncode, [line.split()[0] for line in self.made]

    @property
    def made(self):
        return (self.folder / ".build/made").read_text().splitlines()


@pytest.fixture
def checkout(repository_root, tmp_path, monkeypatch):
    monkeypatch.delenv("MAKEFLAGS", raising=False)
    monkeypatch.setenv("EXTERNAL_DATA", "missing")
    return Checkout(tmp_path, repository_root / ".ci/parts.py")


def test_only_a_failed_part_is_repeated(checkout):
    checkout.on_target("test-browser", "false")
    assert checkout.run(*THREE) == (1, ["test-real", "test-browser", "test-faults"])
    assert re.findall(r"FAILED +(\w+)", checkout.output) == ["browser"]
    checkout.on_target("test-browser", "true")
    assert checkout.run(*THREE) == (0, ["test-browser"])
    assert checkout.run(*THREE) == (0, [])
    assert "NOT RUN  install" in checkout.output


@pytest.mark.extended
@pytest.mark.parametrize("interrupt", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_run_resumes(checkout, interrupt):
    waiting = "import time; open('.build/waiting', 'w'); time.sleep(600)"
    checkout.on_target("test-browser", f'exec "{sys.executable}" -c "{waiting}"')
    process = checkout.start(*THREE)
    until((checkout.folder / ".build/waiting").exists, "the second part")
    process.send_signal(interrupt)
    assert "NOT RUN  browser" in process.communicate()[0]
    assert process.returncode == 130
    checkout.on_target("test-browser", "true")
    assert checkout.run(*THREE) == (0, ["test-browser", "test-faults"])


@pytest.mark.extended
def test_an_edit_discards_the_results_but_staging_it_does_not(checkout):
    for text in ("new", "edited"):
        (checkout.folder / "source.py").write_text(text)
        assert checkout.run("real") == (0, ["test-real"])
        subprocess.run(["git", "add", "."], cwd=checkout.folder, check=True)
        assert checkout.run("real") == (0, [])


@pytest.mark.extended
def test_a_part_during_which_the_source_changed_does_not_count(checkout):
    checkout.on_target("test-real", "touch source.py")
    assert checkout.run("real") == (1, ["test-real"])
    (checkout.folder / "source.py").unlink()
    assert checkout.run("real") == (1, ["test-real"])


def test_a_skipped_test_fails_its_part(checkout):
    checkout.on_target("test-real", """echo '<testsuite tests="2" skipped="1"/>' >$REPORTS/a.xml""")
    assert checkout.run("real") == (1, ["test-real"])


@pytest.mark.extended
def test_an_unknown_or_impossible_part_fails(checkout):
    assert checkout.run("real", "unreal") == (2, [])
    assert checkout.run("external") == (1, [])
    assert "NOT RUN  external (it needs EXTERNAL_DATA" in checkout.output


def test_the_parts_cover_all_suites_and_folders_on_a_release_build(checkout, monkeypatch):
    monkeypatch.setenv("SET", "ci")
    status, targets = checkout.run()
    made, not_run = checkout.made, re.findall(r"NOT RUN  (\w+) \(", checkout.output)
    assert status == 0
    assert {f"test-{each}" for each in SUITES if each not in not_run} <= {*targets}
    assert all(line.split()[1] == "release" and "ci" not in line.split() for line in made)
    text = "\n".join(made).replace(" tests/machines --ignore", " --ignore")  # the rest of it
    assert re.findall(r" (tests/\S+)", text) == re.findall(r"--ignore=(\S+)", text) != []
    passed = re.findall(r"passed   (\S+)", checkout.output)
    checkout.run("--list")
    assert json.loads(checkout.output) == passed
