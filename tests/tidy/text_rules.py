"""Lint rules for all text files: formatting, and no machine-specific content."""

import re
from collections.abc import Iterator
from typing import Final

from tests.tidy.source import Finding, Source, matches

MAX_LINE_LENGTH: Final = 100
CODE_SUFFIXES: Final = (".py", ".pyi", ".rs", ".proto", ".sh", ".mk", "Makefile", ".ci/run")

# A path that exists on one machine only. /tmp is not among them: tests and examples may use it.
MACHINE_PATH: Final = re.compile(
    r"(?<![\w.:/-])/(?:home|mnt|opt|root|Users|work|workspace)/[\w.-]+"
)

# The package index is a matter of each user's configuration.
REGISTRY_ADDRESSES: Final = (
    "pypi.org/" + "simple",
    "files." + "pythonhosted.org",
    "index." + "crates.io",
    "static." + "crates.io",
    "--index-" + "url",
    "--extra-index-" + "url",
)

# Matches an installer's command or a sentence that names this project without a source.
_INSTALL_BY_NAME: Final = re.compile(
    r"""(?:\b(?:pip[3x]?|uv(?:\ tool)?|poetry|pdm|conda)\s+(?:install|add|run)\s+(?:[\w=.-]+\ +)*?
    |\buvx\s+|\binstall\s+(?=`tallystick\[))
    [`'"]?tallystick(?:\[[^\]]*\])?+(?![\w/-]|\s*@)""",
    re.VERBOSE | re.IGNORECASE,
)

CONFLICT_MARKERS: Final = ("<" * 7 + " ", ">" * 7 + " ")

# Phrases that avoid the field's term, each with what to write instead. The list guards against a
# relapse; passing it does not make a text clear.
NONSTANDARD_PHRASES: Final = {
    r"(?<!there )(?-i:is none)[.,:;]": "is invalid",
    r"\} (?:is|are) no(?= (?!longer|more))": "is not a valid ...",
    r"(?:is|are) th(?:at|ose) of": "matches, belongs to",
    r"(?:for|after|of|in|at most|returns|takes) so many": "the name of the count",
    r"goes by": "uses",
    r"anew": "again",
    r"for good": "permanently",
    r"(?:is|was|are|were) away": "is unreachable",
    r"dear(?:er|est)?": "expensive",
    r"mend(?:s|ed|ing)?": "fix, repair",
    r"(?:is|are|was|were) told": "is notified, is called with",
    r"stands? in (?!for)": "is in",
    r"(?:for|without) company": "for a batch, alone",
    r'under way(?!"$)': "in flight, in progress",
    r"(?:short|long) ways?": "fast path, general path",
    r"back-ups?": "backup",
    r"change[sd]? over": "upgrade",
    r"(?:a|the|its|each) roster": "membership",
    r"upkeep": "hold renewal",
    r"abroad": "on another ledger",
    r"make it\.": "nothing",
}
# These define the list, or hold text that must stay as it was released.
_MAY_USE_ANY_PHRASE: Final = (
    "tests/test_tidy.py",
    "tests/tidy/*",
    "tests/released/*",
    "tests/vectors/*",
)
_PHRASE: Final = re.compile(
    r"(?=\S)"  # skips indentation without trying each phrase
    r"(?:(?<![\w`*./-])|(?=\}))"
    rf"(?:{'|'.join(f'({each})' for each in NONSTANDARD_PHRASES)})(?![\w`])",
    re.IGNORECASE | re.MULTILINE,
)
_MARKDOWN_CODE: Final = re.compile(r"^```.*?^```|`[^`\n]*`", re.MULTILINE | re.DOTALL)
# Operators search their logs for released events, so those keep their wording.
_LOG_EVENT: Final = re.compile(r'log\.\w+\(\s*(?:"[^"]*"\s*)+')


def line_length(source: Source) -> Iterator[Finding]:
    """At most 100 characters per line of code. Markdown tables and links may be longer."""
    if not source.path.endswith(CODE_SUFFIXES):
        return
    for number, line in enumerate(source.lines, start=1):
        if len(line) > MAX_LINE_LENGTH and "https://" not in line:
            yield Finding(source.path, number, f"{len(line)} characters, {MAX_LINE_LENGTH} allowed")


def whitespace(source: Source) -> Iterator[Finding]:
    """No trailing space, no tab where it is not syntax, no CR, one newline at the end."""
    may_have_tabs = source.path.endswith(("Makefile", ".mk"))
    for number, line in enumerate(source.lines, start=1):
        if line != line.rstrip():
            yield Finding(source.path, number, "space at the end of the line")
        if "\t" in line and not may_have_tabs:
            yield Finding(source.path, number, "tab")
    if source.text and (not source.text.endswith("\n") or source.text.endswith("\n\n")):
        yield Finding(source.path, len(source.lines), "the file must end in exactly one newline")


def no_machine_paths(source: Source) -> Iterator[Finding]:
    """No paths that are specific to a developer's machine."""
    for number, line in enumerate(source.lines, start=1):
        match = MACHINE_PATH.search(line)
        if match:
            yield Finding(source.path, number, f"path of one machine: {match[0]}")


def no_registry_addresses(source: Source) -> Iterator[Finding]:
    """No package index URLs."""
    for number, line in enumerate(source.lines, start=1):
        for address in REGISTRY_ADDRESSES:
            if address in line:
                yield Finding(source.path, number, f"address of a package index: {address}")


def no_install_by_name(source: Source) -> Iterator[Finding]:
    """No advice to install this project from a package index, where it is not published."""
    if "tallystick" in source.text:
        for found in _INSTALL_BY_NAME.finditer(source.text):
            number = source.text.count("\n", 0, found.start()) + 1
            yield Finding(source.path, number, "install from a path or URL, not by name")


def no_conflict_markers(source: Source) -> Iterator[Finding]:
    """No leftover merge conflict markers."""
    for number, line in enumerate(source.lines, start=1):
        if line.startswith(CONFLICT_MARKERS):
            yield Finding(source.path, number, "merge conflict marker")


def standard_terms(source: Source) -> Iterator[Finding]:
    """Text uses the terms of the field: CONTRIBUTING.md, "Writing"."""
    if matches(source.path, _MAY_USE_ANY_PHRASE):
        return
    replacements = list(NONSTANDARD_PHRASES.values())
    text = _LOG_EVENT.sub(lambda event: "\n" * event[0].count("\n"), source.text)
    if source.path.endswith(".md"):
        text = _MARKDOWN_CODE.sub(lambda code: "\n" * code[0].count("\n"), text)
    for found in _PHRASE.finditer(text):
        number = text.count("\n", 0, found.start()) + 1
        better = replacements[found.lastindex - 1]
        yield Finding(source.path, number, f"instead of {found[0]!r}, write: {better}")
