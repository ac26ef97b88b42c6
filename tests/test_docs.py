"""Machine-checkable properties of the docs: links, the list of decisions, and commands.

Claims about behaviour are tested next to that behaviour.
"""

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.manual import DOCS, section
from tests.tiers import has_quick_tests

MAX_CORE_WORDS = 4_500
MAX_CONTRIBUTING_WORDS = 1_500
DOCUMENTS = (
    "*.md",
    "docs/**/*.md",
    "core/*.md",
    "loadtests/*.md",
    "cluster/**/*.md",
    "tests/**/README.md",
)
LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
CODE = re.compile(r"^```.*?^```|`[^`\n]*`", re.MULTILINE | re.DOTALL)
HEADING = re.compile(r"^#+ (.*)$", re.MULTILINE)
DECISION = re.compile(r"^\d{4}-[a-z0-9-]+\.md$")
# Installed alert rules link to these sections of the monitoring page, even after a rule is renamed.
RELEASED_RUNBOOKS = """
    alarm-raised archive-behind archive-failing backup-old calls-not-charged certificate-expiring
    commission-in-arrears disk-nearly-full follower-lagging gateway-cannot-serve gateway-down
    gateway-errors inflated-counts leader-unstable ledger-restored node-down node-not-ready
    overloaded payment-stuck provider-failing provider-removed quorum-lost relayer-alarm
    relayer-down renewal-due route-closed top-ups-stuck unaccepted-prices
"""
PAGE_IN_SOURCE = re.compile(r"(?<![\w/])(docs/[\w/-]+\.md)(?:#([\w-]+))?")


def _documents(root: Path) -> list[Path]:
    return sorted({path for pattern in DOCUMENTS for path in root.glob(pattern)})


def _broken_links(root: Path, document: Path) -> Iterator[str]:
    for target in LINK.findall(CODE.sub("", document.read_text(encoding="utf-8"))):
        if re.match(r"[a-z]+:", target):
            continue
        name, _, anchor = target.partition("#")
        path = (document.parent / name).resolve() if name else document
        if not path.exists() or not path.is_relative_to(root):
            yield f"{document.relative_to(root)}: {target} does not exist"
        elif anchor and anchor not in _anchors(path):
            yield f"{document.relative_to(root)}: {target} has no such heading"


def _anchors(document: Path) -> set[str]:
    headings = HEADING.findall(CODE.sub("", document.read_text(encoding="utf-8")))
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def _makefiles(root: Path) -> str:
    return (root / "Makefile").read_text() + (root / "tests/programs.mk").read_text()


def _make_targets(makefile: str) -> set[str]:
    return set(re.findall(r"^\.PHONY: ([\w-]+)$", makefile, re.MULTILINE))


def _named_targets(document: str) -> set[str]:
    return set(re.findall(r"(?:^|`)make ([a-z-]+)", document, re.MULTILINE))


@pytest.mark.thorough
def test_docs_have_no_broken_hyperlinks(repository_root: Path) -> None:
    documents = _documents(repository_root)
    assert len(documents) > 5
    broken = [link for path in documents for link in _broken_links(repository_root, path)]
    assert not broken, "\n".join(broken)


def test_readme_stays_short(repository_root: Path) -> None:
    assert len((repository_root / "README.md").read_text(encoding="utf-8").splitlines()) <= 150


def _core_pages() -> list[str]:
    """Returns the pages that the manual's first page lists as the core, in reading order."""
    return re.findall(r"(?m)^\| \d\. \[.*?\]\((.*?)\)", section("index.md", "The core"))


def test_core_of_the_manual_stays_short() -> None:
    assert len(_core_pages()) >= 4
    pages = ["../README.md", "index.md", *_core_pages()]
    words = {page: len((DOCS / page).read_text(encoding="utf-8").split()) for page in pages}
    assert sum(words.values()) <= MAX_CORE_WORDS, words


def test_site_navigation_begins_with_the_core() -> None:
    navigation = (DOCS / "mkdocs.yml").read_text(encoding="utf-8").partition("\nnav:\n")[2]
    first_tab = re.split(r"(?m)^  - ", navigation)[1]
    assert re.findall(r"\S+\.md", first_tab) == ["index.md", *_core_pages()]


def test_runbooks_of_released_alerts_exist(repository_root: Path) -> None:
    anchors = _anchors(repository_root / "docs/operations/monitoring.md")
    assert set(RELEASED_RUNBOOKS.split()) <= anchors


@pytest.mark.thorough
def test_pages_that_code_and_deployment_files_name_exist(repository_root: Path) -> None:
    patterns = (
        "*/tallystick*/**/*.py",
        "apps/**/*.py",
        "apps/**/*.html",
        "deploy/*.yaml",
        "deploy/systemd/*",
    )
    paths = [path for pattern in patterns for path in repository_root.glob(pattern)]
    named = {each for path in paths for each in PAGE_IN_SOURCE.findall(path.read_text("utf-8"))}
    assert len(named) > 10
    for page, anchor in named:
        assert anchor in {"", *_anchors(repository_root / page)}, page


def test_broken_hyperlink_is_detected(tmp_path: Path) -> None:
    (tmp_path / "b.md").write_text("# One two\n")
    document = tmp_path / "a.md"
    good = "[x](b.md) [x](b.md#one-two) [x](https://example.org/) `[x](c.md)`\n"
    document.write_text(good + "[x](c.md) [x](b.md#three) [x](../a.md) ![x](d.svg)\n")
    assert [link.split()[1] for link in _broken_links(tmp_path, document)] == [
        "c.md",
        "b.md#three",
        "../a.md",
        "d.svg",
    ]


def test_each_decision_is_in_the_index(repository_root: Path) -> None:
    directory = repository_root / "docs/internals/adr"
    index = (directory / "README.md").read_text(encoding="utf-8")
    listed = LINK.findall(CODE.sub("", index))
    files = sorted(path.name for path in directory.glob("*.md") if path.name != "README.md")
    assert listed == files
    assert all(DECISION.match(name) for name in files)
    numbers = [int(name[:4]) for name in files]
    assert numbers == list(range(1, len(files) + 1))


def test_each_decision_follows_the_template(repository_root: Path) -> None:
    for path in (repository_root / "docs/internals/adr").glob("[0-9]*.md"):
        text = path.read_text(encoding="utf-8")
        assert text.startswith(f"# {path.name[:4]}: "), path.name
        assert re.search(r"^Status: (proposed|accepted|superseded by \d{4})$", text, re.MULTILINE)
        assert {"Question", "Decision", "Consequences"} <= set(HEADING.findall(text)), path.name


def test_every_dependency_is_documented(repository_root: Path) -> None:
    project = tomllib.loads((repository_root / "pyproject.toml").read_text())["project"]
    wanted = set(project["dependencies"])
    wanted = wanted.union(*project["optional-dependencies"].values())
    names = {re.split(r"[^\w-]", requirement, maxsplit=1)[0] for requirement in wanted}
    record = (repository_root / "docs/internals/adr/0005-dependencies.md").read_text(
        encoding="utf-8"
    )
    described = set(re.findall(r"^\| ([a-z][\w-]+) \|", record, re.MULTILINE)) - {"package"}
    assert described == names - {"tallystick"}


@pytest.mark.parametrize("name", ["README.md", "CONTRIBUTING.md", "tests/README.md"])
def test_named_make_targets_exist(repository_root: Path, name: str) -> None:
    targets = _make_targets(_makefiles(repository_root))
    named = _named_targets((repository_root / name).read_text(encoding="utf-8"))
    assert {"demo", "test"} <= named
    assert named <= targets


def test_contributors_pages_name_all_make_targets(repository_root: Path) -> None:
    pages = (repository_root / "CONTRIBUTING.md", repository_root / "tests/README.md")
    named = _named_targets("".join(page.read_text(encoding="utf-8") for page in pages))
    assert _make_targets(_makefiles(repository_root)) - {"help"} <= named


def test_contributing_stays_short(repository_root: Path) -> None:
    text = (repository_root / "CONTRIBUTING.md").read_text(encoding="utf-8")
    assert len(text.split()) <= MAX_CONTRIBUTING_WORDS


def test_contributings_examples_have_quick_tests(repository_root: Path) -> None:
    text = (repository_root / "CONTRIBUTING.md").read_text(encoding="utf-8")
    examples = re.findall(r"`pytest (tests/\S+)`", text)
    assert len(examples) >= 3
    assert [name for name in examples if not has_quick_tests(repository_root / name)] == []


def test_each_folder_of_tests_has_a_row(repository_root: Path) -> None:
    tests = repository_root / "tests"
    folders = {path.parent.name for path in tests.glob("*/*.py")} - {"apps"}
    folders |= {f"apps/{path.parent.name}" for path in tests.glob("apps/*/*.py")}
    rows = re.findall(r"(?m)^\| `([\w/]+)/` \|", section("../tests/README.md", "Folders"))
    assert sorted(rows) == sorted(folders)


def test_an_unknown_make_target_is_found() -> None:
    assert _named_targets("make demo\nrun `make test X=1` and make sure\n") == {"demo", "test"}
    assert _make_targets(".PHONY: build\nbuild: x\n.PHONY: demo\n") == {"build", "demo"}
