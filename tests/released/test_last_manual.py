"""A program that follows the last release's user docs keeps working.

The docs come from the git history. A name may be gone only if the changelog's steps for the next
release show it in bold.
"""

import json
import os
import re
import subprocess
import sys

import pytest
from tests import documented
from tests.cluster.readme import follow_readme, follow_tutorial
from tests.released import reference
from tests.released.programs import LAST, RELEASES, ROOT, python_sources, sources

from tallystick_cluster import testing

pytestmark = pytest.mark.thorough

USER_PAGES = ("README.md", "docs/*.md", "docs/[gor]*/*.md")


@pytest.fixture(scope="module")
def checkout():
    return sources(RELEASES[LAST])


def announced_names(changelog):
    """Returns the last word of each bold code span in the upgrade steps after the last release."""
    later = changelog.partition(f"\n## {LAST}\n")[0]
    steps = later.partition("### Upgrading")[2].partition("\n### ")[0]
    return {re.findall(r"[\w-]+=?", span)[-1] for span in re.findall(r"\*\*`(.+?)`\*\*", steps)}


def assert_announced(missing):
    announced = announced_names((ROOT / "CHANGELOG.md").read_text(encoding="utf-8"))
    silent = sorted({f"{name} in {use}" for use, name in missing if name not in announced})
    assert not silent, "\n".join(['Restore these, or name them in "Upgrading":', *silent])


def test_what_its_pages_and_examples_show_exists(checkout):
    paths = {path for pattern in USER_PAGES for path in checkout.glob(pattern)}
    paths.remove(checkout / "docs/architecture.md")
    pages = [path.read_text(encoding="utf-8") for path in paths]
    examples = checkout.glob("docs/examples/*/*.py")
    pages += [f"```python\n{path.read_text(encoding='utf-8')}```" for path in examples]
    assert len(pages) > 50
    assert_announced(each for page in pages for each in documented.missing(page))


def test_what_its_generated_reference_shows_exists(checkout):
    variables = os.environ | {"PYTHONPATH": python_sources(RELEASES[LAST])}
    program = [sys.executable, "-P", reference.__file__]
    shown = json.loads(subprocess.check_output(program, env=variables))
    assert shown["source"].startswith(str(checkout))
    assert min(len(shown["commands"]), len(shown["names"])) > 200
    missing = [(line[0], x) for line in shown["commands"] for x in documented.wrong_words(line)]
    missing += [(use[0], x) for use in shown["names"] for x in documented.wrong_names(*use)]
    assert_announced(missing)


@pytest.mark.cluster
def test_the_programs_of_its_readme_print_what_it_says(checkout, tmp_path):
    with testing.running(tmp_path / "tallystick-cluster") as ledger:
        follow_readme(checkout / "README.md", ledger)


@pytest.mark.cluster
def test_the_programs_of_its_first_tutorial_print_what_it_says(checkout, tmp_path):
    with testing.running(tmp_path / "tallystick-cluster") as ledger:
        follow_tutorial(checkout / "docs/getting-started.md", ledger)


def test_only_a_bold_name_in_the_next_releases_steps_excuses_a_break():
    changelog = f"""
## Unreleased
### Upgrading
- **`--old`** and **`a.b(c=)`** are gone: use `--new`. So is **`tallystick verb`**.
### Changed
- **`--other`**
## {LAST}
### Upgrading
- **`--older`**
"""
    assert announced_names(changelog) == {"--old", "c=", "verb"}
