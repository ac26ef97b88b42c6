"""Finds the commands, options, imports and SDK calls that a page shows and that do not exist."""

import ast
import inspect
import pkgutil
import re
import shlex
from functools import cache
from textwrap import dedent

from tallystick import AsyncClient, Signer, SigningKey
from tallystick_cli.command_table import entries, load

FENCE = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
SPAN = re.compile(r"`([^`\n]+)`")
METHOD = re.compile(r"(?<![\w-])(?<!tests\.)client\.([a-z]\w*(?:\.[a-z]\w*)?)\b")
MESSAGE = re.compile(r"tallystick (node|bench)( stops|[:(])")
PLACEHOLDER = re.compile(r"[A-Z_…]+\d*")
_load = cache(load)


def command_lines(text):
    """Returns each command line in the text as words, skipping a node's own output."""
    fenced = [
        re.sub(r"^[\w-]*\$ ", "", line.strip())
        for _, block in FENCE.findall(text)
        for line in block.replace("\\\n", " ").split("\n")
    ]
    for line in [*fenced, *SPAN.findall(FENCE.sub("", text))]:
        if line.startswith("tallystick ") and not MESSAGE.match(line):
            yield shlex.split(line, comments=True)[1:]


def wrong_words(words):
    """Returns the words of a command line that name no command or option."""
    if not words or words[0].startswith("-") or PLACEHOLDER.fullmatch(words[0]):
        return []
    if words[0] not in entries():
        return words[:1]
    command, rest = _load(words[0]), words[1:]
    while rest and rest[0] in getattr(command, "commands", {}):
        command, rest = command.commands[rest[0]], rest[1:]
    needs_subcommand = hasattr(command, "commands") and not command.invoke_without_command
    if needs_subcommand and rest and not rest[0].startswith("-"):
        return [] if PLACEHOLDER.fullmatch(rest[0]) else rest[:1]
    known = {name for each in command.params for name in (*each.opts, *each.secondary_opts)}
    options = [word.partition("=")[0] for word in rest if re.match(r"--?[a-z]", word)]
    return [name for name in options if name not in known | {"--help"}]


@cache
def client():
    signer = Signer(SigningKey(bytes(32)), bytes(16))
    return AsyncClient(["localhost:1"], bytes(32), tls=None, signer=signer)


def wrong_names(path, keywords=()):
    """Returns the part of a dotted name that does not exist, or else the unknown `keyword=`s.

    A name that starts with `client.` is looked up on a client.
    """
    first, *names = path.split(".")
    found = client() if first == "client" else pkgutil.resolve_name(first)
    for count, name in enumerate(names, 1):
        if name in getattr(found, "__annotations__", {}) and not hasattr(found, name):
            return []  # a field without a default
        try:
            is_module = inspect.ismodule(found)
            dotted = ".".join([first, *names[:count]])
            found = pkgutil.resolve_name(dotted) if is_module else getattr(found, name)
        except (AttributeError, ImportError):
            return [name]
    if not keywords:
        return []
    parameters = inspect.signature(found).parameters
    if any(each.kind is each.VAR_KEYWORD for each in parameters.values()):
        return []
    return [f"{name}=" for name in keywords if name not in parameters]


def python_uses(program):
    """Yields the dotted name of each import and SDK call in a program, with the call's keywords."""
    try:
        nodes = list(ast.walk(ast.parse(dedent(program))))
    except SyntaxError:  # a fragment
        return
    imported = {
        each.asname or each.name: f"{node.module}.{each.name}"
        for node in nodes
        if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("tallystick")
        for each in node.names
    }
    yield from ((path, []) for path in imported.values())
    clients = {"client"} | {
        ast.unparse(node.optional_vars)
        for node in nodes
        if isinstance(node, ast.withitem) and node.optional_vars
        if re.match(r"(Async)?Client\b", ast.unparse(node.context_expr))
    }
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        if found := re.fullmatch(r"(\w+)((?:\.\w+)*)", ast.unparse(call.func)):
            start = "client" if found[1] in clients else imported.get(found[1])
            if start:
                yield start + found[2], [each.arg for each in call.keywords if each.arg]


def missing(page):
    """Yields each use in a Markdown page, with each of its words that does not exist."""
    for words in command_lines(page):
        yield from ((f"tallystick {shlex.join(words)}", word) for word in wrong_words(words))
    uses = [(f"client.{name}", []) for name in METHOD.findall(page)]
    uses += [x for kind, text in FENCE.findall(page) if kind == "python" for x in python_uses(text)]
    for path, keywords in uses:
        yield from ((path, name) for name in wrong_names(path, keywords))
