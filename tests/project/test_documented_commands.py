"""Docs, messages and pages mention only commands, options, SDK methods and files that exist."""

import ast
import re
from pathlib import Path

import pytest
from tests.documented import MESSAGE, command_lines, missing, wrong_words

pytestmark = pytest.mark.thorough

PAGES = ("README.md", "docs/*.md", "docs/[gor]*/*.md", "docs/internals/*.md")
FILE = re.compile(r"`([\w./*-]+\.(?:py|rs))`")
# A command in a message or a template: in backticks, in a tag, after a colon, or on its own line.
ADVICE = re.compile(r"(?:`|<code>|: |^ *)tallystick ((?:(?!\. |, | \()[^`<\n;&|])+)", re.MULTILINE)
TEMPLATE_VALUE = re.compile(r"\{\{.*?\}\}|\{\w*\}|%(\(\w+\))?[sd]")


def _pages(root):
    return sorted(page for pattern in PAGES for page in root.glob(pattern))


def test_documented_commands_options_and_calls_exist(repository_root):
    pages = _pages(repository_root)
    assert len(pages) > 50
    wrong = [
        f"{page.relative_to(repository_root)}: {use}: {name}"
        for page in pages
        for use, name in missing(page.read_text(encoding="utf-8"))
    ]
    assert not wrong, "\n".join(wrong)


def _strings(node):
    """Yields a module's strings, with a placeholder for each value of an f-string."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(x.value if isinstance(x, ast.Constant) else "VALUE" for x in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    else:
        for child in ast.iter_child_nodes(node):
            yield from _strings(child)


def _advised(path):
    """Yields the words of each command that a source file, template or translation advises."""
    text = path.read_text(encoding="utf-8")
    if "tallystick " not in text:
        return
    for string in _strings(ast.parse(text)) if path.suffix == ".py" else [text]:
        for line in ADVICE.findall(TEMPLATE_VALUE.sub("VALUE", string)):
            if not MESSAGE.match(f"tallystick {line}"):
                yield [word.rstrip('.,"').removesuffix("VALUE") or "VALUE" for word in line.split()]


def test_commands_in_messages_and_pages_exist(repository_root):
    patterns = (
        "*/tallystick*/**/*.py",
        "apps/**/*.py",
        "apps/**/*.html",
        "apps/**/*.po",
        "deploy/**/*.yml",
    )
    paths = [path for pattern in patterns for path in repository_root.glob(pattern)]
    advised = [(path, words) for path in paths for words in _advised(path)]
    assert len(advised) > 200
    wrong = [
        f"{path.relative_to(repository_root)}: tallystick {' '.join(words)}: {name}"
        for path, words in advised
        for name in wrong_words(words)
    ]
    assert not wrong, "\n".join(wrong)


def test_advice_is_extracted_from_messages(tmp_path):
    source = tmp_path / "module.py"
    source.write_text('x = f"Run `tallystick a {b} --c`. Then: " "tallystick d --e. It is --f."')
    assert list(_advised(source)) == [["a", "VALUE", "--c"], ["d", "--e"]]


def test_files_named_in_the_architecture_doc_exist(repository_root):
    page = (repository_root / "docs/architecture.md").read_text(encoding="utf-8")
    named = set(FILE.findall(page))
    assert len(named) > 40
    packages = (
        "",
        "*/tallystick*/",
        "apps/*/tallystick*/",
        "client/tallystick/*/",
        "core/src/kernel/*/",
        "tests/*/",
        "tests/apps/*/",
    )
    missing = [
        name
        for name in named
        if not any(any(repository_root.glob(package + name)) for package in packages)
    ]
    assert sorted(missing) == []


@pytest.mark.parametrize(
    ("line", "wrong"),
    [
        ("transfer a b 5 USD -k alice", ""),
        ("transfr a b 5 USD", "transfr"),
        ("transfer a b 5 USD --slowly", "--slowly"),
        ("hold list a -k alice", ""),
        ("hold lost a", "lost"),
        ("demo --keep my-demo", ""),
        ("demo economy --requests 5", ""),
        ("COMMAND --help", ""),
    ],
)
def test_unknown_command_or_option_is_detected(line, wrong):
    assert wrong_words(line.split()) == wrong.split()


def test_unknown_import_method_or_parameter_is_detected():
    page = """Call `client.holds.grab`, not `client.holds.reserve`.

```python
from tallystick import Client, Nothing
from tallystick.nowhere import x

with Client.from_profile(key="a", colour=1) as acme:
    acme.payments.transfer(a, b, 1, replay=True, slowly=True)
    acme.payments.donate()
```
"""
    wrong = ["Nothing", "colour=", "donate", "grab", "nowhere", "slowly="]
    assert sorted(name for _, name in missing(page)) == wrong


def test_command_lines_are_extracted_from_docs():
    text = "`tallystick a` and\n```\ntallystick b -x  # why\n$ tallystick c\nmake d\n```\n"
    assert list(command_lines(text)) == [["b", "-x"], ["c"], ["a"]]
    assert _pages(Path("/nowhere")) == []
