"""Prints what the manual's generated reference shows of the release that runs this program.

The output is JSON: the command lines with all their options, and the SDK's dotted names with their
parameters.
"""

import inspect
import json
from dataclasses import is_dataclass

import tallystick
from tallystick import AsyncClient, Signer, SigningKey
from tallystick.base.async_core import AsyncCore
from tallystick.resources.base import Resource
from tallystick_cli.command_table import entries, load


def command_lines(command, words):
    if command.hidden:
        return
    shown = [x for x in command.params if not x.hidden and x.param_type_name == "option"]
    yield [*words, *(name for each in shown for name in (*each.opts, *each.secondary_opts))]
    for name, each in getattr(command, "commands", {}).items():
        yield from command_lines(each, [*words, name])


def parameters(value):
    """Returns the names that a call of a function, or of a dataclass, can pass."""
    if not (callable(value) and (inspect.isroutine(value) or is_dataclass(value))):
        return []
    found = inspect.signature(value).parameters.values()
    named = (x.name for x in found if x.kind in {x.POSITIONAL_OR_KEYWORD, x.KEYWORD_ONLY})
    return [name for name in named if name != "self" and not name.startswith("_")]


def members(path, owner, names):
    for name in names:
        if not name.startswith("_"):
            yield f"{path}.{name}", parameters(getattr(owner, name, None))


def sdk_names():
    for name in tallystick.__all__:
        value = getattr(tallystick, name)
        yield f"tallystick.{name}", parameters(value)
        if inspect.isclass(value) and name not in {"AsyncClient", "Client"}:
            yield from members(f"tallystick.{name}", value, vars(value))
    signer = Signer(SigningKey(bytes(32)), bytes(16))
    client = AsyncClient(["localhost:1"], bytes(32), tls=None, signer=signer)
    yield from members("client", AsyncClient, [*vars(AsyncClient), *vars(AsyncCore)])
    for name in dir(client):
        if name.startswith("_") or isinstance(getattr(AsyncClient, name, None), property):
            continue
        if isinstance(group := getattr(client, name), Resource):
            yield from members(f"client.{name}", type(group), dir(type(group)))


if __name__ == "__main__":
    commands = [line for name in entries() for line in command_lines(load(name), [name])]
    print(
        json.dumps({"source": tallystick.__file__, "commands": commands, "names": [*sdk_names()]})
    )
