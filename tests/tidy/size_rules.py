"""Size limits for files and functions, in both Python and Rust.

Docstrings, lines of comment and declarations of command options are not counted, so that no limit
can be met by explaining less.

Each exception has an entry with a reason in `RATCHET`. The entry fails when the file or function
shrinks well below it, so that sizes only go down.
"""

import ast
import re
from collections.abc import Iterator
from typing import Final

from tests.tidy.source import Finding, Source

MAX_FILE_LINES: Final = 600
MAX_FUNCTION_LINES: Final = 70
# How far something may shrink below its RATCHET entry before the entry must be lowered.
RATCHET_SLACK_LINES: Final = 20

# (path, function or "" for the whole file): (lines, reason).
RATCHET: Final[dict[tuple[str, str], tuple[int, str]]] = {}

_OPTION_CALLS: Final = frozenset({"Option", "Argument", "add_argument"})


def file_length(source: Source) -> Iterator[Finding]:
    """At most 600 counted lines per file."""
    if not source.path.endswith((".py", ".pyi", ".rs", ".proto")):
        return
    size = source.text.count("\n")
    if size > MAX_FILE_LINES:
        size -= len(_uncounted_lines(source))
    if size > MAX_FILE_LINES:
        message = f"{size} lines, {MAX_FILE_LINES} allowed: split it by idea"
        yield Finding(source.path, 1, message, size=size)


def function_length(source: Source) -> Iterator[Finding]:
    """At most 70 counted lines per function."""
    if source.is_python:
        functions = _python_functions(source.nodes())
    elif source.is_rust:
        functions = _rust_functions(source.text)
    else:
        return
    for name, lines in functions:
        if len(lines) <= MAX_FUNCTION_LINES:
            continue
        size = len(set(lines) - _uncounted_lines(source))
        if size > MAX_FUNCTION_LINES:
            message = f"{name} has {size} lines, {MAX_FUNCTION_LINES} allowed"
            yield Finding(source.path, lines.start, message, name=name, size=size)


def _uncounted_lines(source: Source) -> set[int]:
    """Returns the numbers of the lines of comments, docstrings and option declarations."""
    is_python = source.path.endswith((".py", ".pyi"))
    mark = "#" if is_python else "//"
    uncounted = {
        number for number, line in enumerate(source.lines, 1) if line.lstrip().startswith(mark)
    }
    for node in source.nodes() if is_python else ():
        if not isinstance(node, ast.stmt | ast.expr):
            continue
        if _is_docstring(node) or _declares_option(node):
            uncounted.update(_lines_of(node))
    return uncounted


def _is_docstring(node: ast.AST) -> bool:
    match node:
        case ast.Expr(value=ast.Constant(value=str())):
            return True
    return False


def _declares_option(node: ast.AST) -> bool:
    """Whether the node declares a command's option, alone or inside `Annotated[...]`."""
    match node:
        case ast.Call(func=ast.Attribute(attr=name)):
            return name in _OPTION_CALLS
        case ast.Subscript(value=ast.Name(id="Annotated"), slice=ast.Tuple(elts=parts)):
            return any(map(_declares_option, parts))
    return False


def _lines_of(node: ast.stmt | ast.expr) -> range:
    return range(node.lineno, (node.end_lineno or node.lineno) + 1)


def _python_functions(nodes: tuple[ast.AST, ...]) -> Iterator[tuple[str, range]]:
    for node in nodes:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node.name, _lines_of(node)


# Comments, strings and char literals, in which braces do not count. Lifetimes are not chars.
_RUST_OPAQUE: Final = re.compile(
    r"""
      //[^\n]*
    | /\*.*?\*/
    | b?r(?P<hashes>\#*)".*?"(?P=hashes)
    | b?"(?:\\.|[^"\\])*"
    | b?'(?:\\(?:x[0-9a-fA-F]{2}|u\{[^}]*\}|.)|[^'\\])'
    """,
    re.VERBOSE | re.DOTALL,
)
_RUST_FUNCTION: Final = re.compile(r"\bfn\s+(\w+)")


def _rust_functions(text: str) -> Iterator[tuple[str, range]]:
    code = _RUST_OPAQUE.sub(lambda match: re.sub(r"[^\n]", " ", match[0]), text)
    for match in _RUST_FUNCTION.finditer(code):
        end = _rust_body_end(code, match.end())
        if end is not None:
            line = code.count("\n", 0, match.start()) + 1
            yield match[1], range(line, line + code.count("\n", match.start(), end) + 1)


def _rust_body_end(code: str, start: int) -> int | None:
    """Returns the end of the function whose name ends at `start`, or None if it has no body."""
    depth = 0
    for offset in range(start, len(code)):
        character = code[offset]
        if character in "([{":
            depth += 1
        elif character in ")]}":
            depth -= 1
            if depth == 0 and character == "}":
                return offset
        elif character == ";" and depth == 0:
            return None
    return None
