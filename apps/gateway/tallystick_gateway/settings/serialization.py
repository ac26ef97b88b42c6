"""Writes settings as TOML."""

import re
from collections.abc import Mapping

import tomlkit

from tallystick_gateway.settings.gateway import Settings
from tallystick_gateway.settings.routes import Route, inherited


def as_toml(settings: Settings) -> str:
    """Serializes settings without their defaults, so that a replica of an earlier release can read
    them unless a newer setting is used.
    """
    said = settings.model_dump(mode="json", exclude_defaults=True, exclude={"directory", "routes"})
    if settings.profile == settings.directory.resolve():
        said["profile"] = "."  # a container may mount the directory at another path
    elif (profile := settings.profile) and profile.is_relative_to(settings.directory):
        said["profile"] = str(profile.relative_to(settings.directory))  # as `load` reads it
    if settings.routes:
        said["routes"] = routes = tomlkit.table(is_super_table=True)
        for name, route in settings.routes.items():
            routes.append(name, _route_table(route))
    # tomlkit writes ESC as in TOML 1.1, which tomllib cannot read.
    return re.sub(r"\\.", lambda x: r"\u001b" if x[0] == r"\e" else x[0], tomlkit.dumps(said))


def _route_table(route: Route) -> dict[str, object]:
    own = route.model_dump(mode="json", exclude_defaults=True, exclude={"upstreams"})
    if not (route.upstream or route.upstreams):
        own["order"] = route.order
    others = []
    for upstream in route.upstreams:
        given = upstream.model_dump(mode="json", exclude_defaults=True)
        taken = inherited(own, given)
        given = upstream.model_dump(mode="json", include={*given, *taken}, exclude_none=True)
        others.append({key: value for key, value in given.items() if taken.get(key) != value})
    for table in (own, *others):
        for name in ("prices", "max_price"):
            if prices := table.get(name):  # inline, so that a line added below is the route's
                table[name] = tomlkit.inline_table()
                table[name].update(prices)
    return own | ({"upstreams": others} if others else {})


def toml_section(name: str, values: Mapping[str, object]) -> list[str]:
    """Returns the lines that add a table to a TOML file."""
    return ["", *tomlkit.dumps({name: values}).splitlines()]
