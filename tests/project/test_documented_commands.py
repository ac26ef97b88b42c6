"""Docs, messages and pages mention only commands, options, SDK methods and files that exist."""

import ast
import re
import shlex
from functools import cache
from operator import attrgetter
from pathlib import Path

import pytest

from tallystick import AsyncClient, Signer, SigningKey
from tallystick_cli.command_table import entries, load

pytestmark = pytest.mark.thorough

PAGES = ("README.md", "CHANGELOG.md", "docs/*.md", "docs/[gor]*/*.md", "docs/internals/*.md")
FENCE = re.compile(r"^```\w*\n(.*?)^```", re.MULTILINE | re.DOTALL)
SPAN = re.compile(r"`([^`\n]+)`")
FILE = re.compile(r"`([\w./*-]+\.(?:py|rs))`")
METHOD = re.compile(r"(?<![\w-])(?<!tests\.)client\.([a-z]\w*(?:\.[a-z]\w*)?)\b")
MESSAGE = re.compile(r"tallystick (node|bench)( stops|[:(])")
PLACEHOLDER = re.compile(r"[A-Z_…]+\d*")
# A command in a message or a template: in backticks, in a tag, after a colon, or on its own line.
ADVICE = re.compile(r"(?:`|<code>|: |^ *)tallystick ((?:(?!\. |, | \()[^`<\n;&|])+)", re.MULTILINE)
TEMPLATE_VALUE = re.compile(r"\{\{.*?\}\}|\{\w*\}|%(\(\w+\))?[sd]")
_load = cache(load)


def _pages(root):
    return sorted(page for pattern in PAGES for page in root.glob(pattern))


def _named(text):
    """Returns each command line in the text as words, skipping a node's own output."""
    fenced = [
        re.sub(r"^[\w-]*\$ ", "", line)
        for block in FENCE.findall(text)
        for line in block.replace("\\\n", " ").split("\n")
    ]
    for line in [*fenced, *SPAN.findall(FENCE.sub("", text))]:
        if line.startswith("tallystick ") and not MESSAGE.match(line):
            yield shlex.split(line, comments=True)[1:]


def _wrong(words, commands=None):
    """Returns the part of a command line that does not exist, or nothing if it is valid."""
    commands = entries() if commands is None else commands
    if not words or words[0].startswith("-") or PLACEHOLDER.fullmatch(words[0]):
        return ""
    if words[0] not in commands:
        return words[0]
    command, rest = _load(words[0]), words[1:]
    while rest and rest[0] in getattr(command, "commands", {}):
        command, rest = command.commands[rest[0]], rest[1:]
    if rest and hasattr(command, "commands") and not command.invoke_without_command:
        return "" if PLACEHOLDER.fullmatch(rest[0]) or rest[0] == "--help" else rest[0]
    known = {name for each in command.params for name in (*each.opts, *each.secondary_opts)}
    options = [word.partition("=")[0] for word in rest if re.match(r"--?[a-z]", word)]
    return next((name for name in options if name not in known | {"--help"}), "")


def test_documented_commands_and_options_exist(repository_root):
    wrong = [
        f"{page.relative_to(repository_root)}: tallystick {shlex.join(words)}: {name}"
        for page in _pages(repository_root)
        for words in _named(page.read_text(encoding="utf-8"))
        if (name := _wrong(words))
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
        if (name := _wrong(words))
    ]
    assert not wrong, "\n".join(wrong)


def test_advice_is_extracted_from_messages(tmp_path):
    source = tmp_path / "module.py"
    source.write_text('x = f"Run `tallystick a {b} --c`. Then: " "tallystick d --e. It is --f."')
    assert list(_advised(source)) == [["a", "VALUE", "--c"], ["d", "--e"]]


def test_documented_sdk_methods_exist(repository_root):
    named = {
        name
        for page in _pages(repository_root)
        for name in METHOD.findall(page.read_text(encoding="utf-8"))
    }
    assert len(named) > 30
    client = AsyncClient(
        ["localhost:1"], bytes(32), tls=None, signer=Signer(SigningKey(bytes(32)), bytes(16))
    )
    wrong = set()
    for name in named:
        try:
            attrgetter(name)(client)
        except AttributeError:
            wrong.add(name)
    assert wrong == set()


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
    assert _wrong(line.split()) == wrong


def test_command_lines_are_extracted_from_docs():
    text = "`tallystick a` and\n```\ntallystick b -x  # why\n$ tallystick c\nmake d\n```\n"
    assert list(_named(text)) == [["b", "-x"], ["c"], ["a"]]
    assert _pages(Path("/nowhere")) == []
