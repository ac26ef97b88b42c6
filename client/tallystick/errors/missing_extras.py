"""Explains how to install a missing optional dependency.

Tallystick is not on a package index, so its name there may be somebody else's package. The advice
lists the extra's packages instead. The Rust extension is part of Tallystick itself, so it is
reinstalled from the source that pip recorded (PEP 610).
"""

import json
import platform
import re
import shlex
import sys
from importlib import metadata, util
from typing import Final
from urllib.parse import unquote, urlsplit

from tallystick.errors import ConfigurationError

_NAME: Final = "tallystick"
_WITH_CORE: Final = frozenset({"node", "cluster", "loadtests"})
_SERVERS: Final = _WITH_CORE | {"gateway", "console", "bridge"}
_REQUIREMENT: Final = re.compile(
    r"""(?P<package>[\w.-]+)(\[(?P<extra>[\w,-]+)\])?[^;]*
    ;\s*extra\s*==\s*["'](?P<wanted_by>[\w-]+)["']\s*""",
    re.VERBOSE,
)


def not_installed(subject: str, error: ModuleNotFoundError, extra: str) -> ConfigurationError:
    """Returns an error with the pip command that installs a missing extra, if it can run here.

    Args:
        subject: The feature that cannot run, worded as the start of a sentence.
        error: The import error.
        extra: The extra in `pyproject.toml` that provides the feature.
    """
    if extra in _SERVERS and platform.system() == "Windows":
        return ConfigurationError(
            f"{subject} needs Linux. Only the SDK and its commands work on Windows.",
            advice="Run it on a Linux machine.",
        )
    packages = _absent_packages(extra)
    install = _pip_command("install", *packages) if packages else ""
    if extra not in _WITH_CORE or _has_core():
        return ConfigurationError(
            f"{subject} needs {error.name}, which is not installed.",
            advice=f"Run: {install}" if install else f"Install Tallystick with the {extra} extra.",
        )
    source = _install_source()
    again = _pip_command("install", "--force-reinstall", "--no-deps", "--no-cache-dir", *source)
    then = (
        f"run: {' && '.join(filter(None, (install, again)))}"
        if source
        else "reinstall Tallystick from source."
    )
    return ConfigurationError(
        f"{subject} needs Tallystick's Rust extension, which is not installed. No node was "
        "built, because cargo or a C linker was missing at build time.",
        advice=f"Install Rust (https://rustup.rs) and a C compiler, then {then}",
    )


def _has_core() -> bool:
    try:
        return util.find_spec("tallystick_core._core") is not None
    except (ModuleNotFoundError, ValueError):
        return False


def _pip_command(*arguments: str) -> str:
    return shlex.join([sys.executable, "-m", "pip", *arguments])


def _absent_packages(extra: str) -> list[str]:
    """Returns the packages that an optional extra requires but that are not installed."""
    absent = []
    for requirement in _requirements():
        found = _REQUIREMENT.fullmatch(requirement)
        if found is None or found["wanted_by"] != extra:
            continue
        if found["package"] == _NAME:
            for each in found["extra"].split(","):
                absent += _absent_packages(each)
        elif not _is_installed(found["package"]):
            absent.append(requirement.partition(";")[0].strip())
    return list(dict.fromkeys(absent))


def _requirements() -> list[str]:
    try:
        return metadata.requires(_NAME) or []
    except metadata.PackageNotFoundError:
        return []


def _is_installed(package: str) -> bool:
    try:
        metadata.version(package)
    except metadata.PackageNotFoundError:
        return False
    return True


def _install_source() -> list[str]:
    """Returns the pip arguments that reinstall Tallystick from its original source.

    The result is empty if the source is a wheel or is unknown.
    """
    try:
        noted = metadata.distribution(_NAME).read_text("direct_url.json")
    except metadata.PackageNotFoundError:
        return []
    origin = json.loads(noted or "{}")
    url = origin.get("url", "")
    if commit := origin.get("vcs_info", {}).get("commit_id"):
        return [f"git+{url}@{commit}"]
    if "dir_info" in origin:
        path = unquote(urlsplit(url).path)
        return ["-e", path] if origin["dir_info"].get("editable") else [path]
    return [url] if url and not url.endswith(".whl") else []
