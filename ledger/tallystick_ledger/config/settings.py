"""Turns settings validation errors into messages that name the file or variable.

Settings come from TOML files and from `TALLYSTICK_` environment variables, and are validated by
pydantic models or by the SDK's profile loader. This module also detects misspelled variables, which
would otherwise be silently ignored.

Nodes and clients may share a machine, so each must know the other's variables. Other software may
use the prefix too, as Kubernetes does for a service named `tallystick`, so names that resemble none
of ours are ignored.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from difflib import SequenceMatcher
from types import NoneType
from typing import Any, Final, get_args

from tallystick_ledger.config.toml_json_parsing import did_you_mean, toml_error

PREFIX: Final = "TALLYSTICK_"
# Fields of tallystick.profile.Profile, and variables read by CLI options.
CLIENT_VARIABLES: Final = frozenset(
    {
        "ATTEMPT_TIMEOUT_S",
        "CA",
        "CLUSTER",
        "ENDPOINTS",
        "GENESIS",
        "INSECURE",
        "KEY",
        "LEDGER_ID",
        "PROFILE",
        "READ_KEY",
        "VALID_FOR_S",
    }
)
# Fields of tallystick_node.config.NodeConfig. Variables under `nodes` include the node id.
NODE_VARIABLES: Final = frozenset(
    {
        "ARCHIVE",
        "DIRECTORY",
        "LISTEN_CLIENT",
        "LISTEN_LINKS",
        "LISTEN_METRICS",
        "LISTEN_PEER",
        "LOG",
        "LOG__FORMAT",
        "LOG__LEVEL",
        "NODES",
        "PREFERRED_LEADER",
        "RAFT",
        "RAFT_ID",
        "RAFT__ELECTION_TICKS",
        "RAFT__HEARTBEAT_TICKS",
        "RAFT__LEAD_WITH_ANY_CLOCK",
        "RAFT__MAX_CLOCK_AHEAD_MS",
        "RAFT__MAX_INFLIGHT_MESSAGES",
        "RAFT__MAX_UNCOMMITTED_BYTES",
        "RAFT__TICK_MS",
        "REFLECTION",
        "WORK",
        "WORK__CHECKPOINT_EVERY_BYTES",
        "WORK__DAILY_LOG_BYTES",
        "WORK__NEWCOMER_BYTES_PER_S",
        "WORK__NODES_PER_MACHINE",
        "WORK__SCRUB_BYTES_PER_S",
        "WORK__SCRUB_PAUSE_S",
        "WORK__VERIFY_THREADS",
    }
)
# Variables read by tests and load tools.
TOOL_VARIABLES: Final = frozenset({"BLOCKS", "INSTRUMENTATION", "LOAD_DIR", "MACHINES"})
_KNOWN: Final = CLIENT_VARIABLES | NODE_VARIABLES | TOOL_VARIABLES
_OF_KUBERNETES: Final = re.compile(
    r".*SERVICE_(HOST|PORT)(_.*)?|(.*_)?PORT(_\d+_(TCP|UDP|SCTP).*)?"
)

_SHOULD: Final = re.compile(r"^\w+ should\b")  # "Input should be greater than 0"
_ORDER: Final = {"extra_forbidden": 0, "missing": 2}
_MUST_BE: Final = {
    "string_type": "a string in quotes",
    "path_type": "a string in quotes",
    "int_type": "a whole number",
    "int_parsing": "a whole number",
    "int_from_float": "a whole number",
    "float_type": "a number",
    "float_parsing": "a number",
    "bool_type": "true or false",
    "bool_parsing": "true or false",
    "list_type": 'a list, such as ["a", "b"]',
    "tuple_type": 'a list, such as ["a", "b"]',
    "dict_type": "a section",
    "model_type": "a section",
    "model_attributes_type": "a section",
}


def misspelt_variable(names: Iterable[str]) -> str:
    """Returns a message about the first misspelled `TALLYSTICK_` variable, if any."""
    for name in sorted(names):
        word = name.upper().removeprefix(PREFIX)
        if word == name.upper() or word in _KNOWN or word.startswith("NODES__"):
            continue
        if _OF_KUBERNETES.fullmatch(word):
            continue
        near = max(_KNOWN, key=lambda known: (_similarity(word, known), known))
        if _similarity(word, near) >= 75:
            return f"unknown environment variable {name}; did you mean {PREFIX}{near}?"
    return ""


def format_validation_error(
    model: type,
    problems: Iterable[Mapping[str, Any]],
    *,
    path: object = "",
    text: str = "",
    variables: Iterable[str] = (),
) -> str:
    """Formats the most relevant pydantic error, with the file and line or the environment variable
    that caused it.

    Unknown keys are reported first and missing keys last, because a misspelled key also causes a
    missing one.

    `problems` is `ValidationError.errors()`. The setting is in the file `path`, or in one of the
    environment variables named in `variables`. With a TOML file's `text`, the error has its line.
    """
    problem = min(problems, key=lambda each: _ORDER.get(each["type"], 1))
    reason = _describe_problem(model, problem)
    return locate_problem(problem["loc"], reason, path=path, text=text, variables=variables)


def locate_problem(
    keys: Sequence[str | int], reason: str, *, path: object, text: str, variables: Iterable[str]
) -> str:
    """Returns `reason` with the variable that sets `keys`, or else with their file and line."""
    by_name = {name.upper(): name for name in variables}
    for count in range(len(keys), 0, -1):  # RAFT__TICK_MS, or RAFT as a whole
        variable = PREFIX + "__".join(map(str, keys[:count])).upper()
        if variable in by_name:
            return f"{by_name[variable]} {reason}"
    found = str(toml_error(text, keys, reason)) if keys else reason
    return f"{path}: {found}" if path else found


def unknown_setting_hint(model: type, problem: Mapping[str, Any]) -> str:
    """Returns a hint for an unknown setting (`extra_forbidden`), suggesting a similar name or
    missing quotes.

    TOML reads `[routes.gpt-4.1]` as a section `1` inside `gpt-4`, so an unknown section directly
    below a user-chosen name is probably the rest of that name. `model` describes the whole file.
    """
    keys, value = [str(key) for key in problem["loc"]], problem["input"]
    known = _allowed_names(model, keys[:-1])
    if similar := did_you_mean(keys[-1], known):
        return similar
    if len(keys) > 2 and isinstance(value, dict) and not _allowed_names(model, keys[:-2]):
        name = keys[-2:]
        while value and (key := next(iter(value))) not in known and isinstance(value[key], dict):
            name.append(key)
            value = value[key]
        section = f'[{".".join(keys[:-2])}."{".".join(name)}"]'
        return f"; put a name that contains a dot in quotation marks: {section}"
    return ""


def must_be(expected: str, value: object) -> str:
    return f"must be {expected}, not {_format_value(value)}"


def _describe_problem(model: type, problem: Mapping[str, Any]) -> str:
    kind, said = problem["type"], problem["input"]
    if kind == "extra_forbidden":
        return f"is unknown{unknown_setting_hint(model, problem)}"
    if kind == "missing":
        return "is missing"
    if kind in {"list_type", "tuple_type"} and isinstance(said, str):
        return f'must be a list: ["{said}"]'
    if kind in _MUST_BE:
        return must_be(_MUST_BE[kind], said)
    message: str = problem["msg"]
    return _SHOULD.sub("must", message.removeprefix("Value error, "))


def _allowed_names(model: type, keys: Sequence[str | int]) -> Collection[str]:
    """Returns the setting names that `model` allows under the key path `keys`."""
    for key in keys:
        fields = {field.alias or name: field for name, field in _fields(model).items()}
        if key in fields:
            model = fields[str(key)].annotation
        else:  # a key of a mapping, or an index: dict[int, Model], tuple[Model, ...]
            model = [model, *(each for each in get_args(model) if each is not ...)][-1]
        if NoneType in get_args(model):
            model = next(each for each in get_args(model) if each is not NoneType)
    return [field.alias or name for name, field in _fields(model).items()]


def _fields(model: type) -> Mapping[str, Any]:
    found: Mapping[str, Any] = getattr(model, "model_fields", {})
    return found


def _similarity(one: str, other: str) -> int:
    """Returns the similarity of two strings, from 0 to 100."""
    return int(100 * SequenceMatcher(None, one, other).ratio())


def _format_value(value: object) -> str:
    text = str(value).lower() if isinstance(value, bool) else repr(value)
    return text if len(text) <= 40 else f"{text[:40]}…"
