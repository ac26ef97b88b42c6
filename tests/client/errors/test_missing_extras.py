"""The error for a missing extra gives the command that installs it."""

import json
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tallystick.errors.missing_extras import not_installed

METADATA = """\
Metadata-Version: 2.4
Name: tallystick
Version: 9.0
Requires-Dist: rich>=13
Requires-Dist: absent-one<0.4,>=0.3.29; extra == "node"
Requires-Dist: pytest>=1; extra == "node"
Provides-Extra: cluster
Requires-Dist: tallystick[bridge,node]; extra == "cluster"
Requires-Dist: absent_two; extra == "cluster"
"""
COMMIT = "958846b" + 33 * "0"


@pytest.fixture
def copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Creates package metadata that takes precedence over the real installation's."""
    info = tmp_path / "tallystick-9.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text(METADATA)
    monkeypatch.syspath_prepend(tmp_path)
    return info


def advice(extra: str = "cluster") -> str:
    missing = ModuleNotFoundError("No module named 'absent_two'", name="absent_two")
    return not_installed("`tallystick cluster`", missing, extra).advice


def commands(text: str) -> list[list[str]]:
    """Returns the pip arguments of each command at the end of the text."""
    pip = [sys.executable, "-m", "pip"]
    lines = [shlex.split(each) for each in text.partition("un: ")[2].split(" && ")]
    assert all(line[:3] == pip for line in lines)
    return [line[3:] for line in lines]


@pytest.mark.usefixtures("copy")
def test_install_advice_lists_each_missing_package() -> None:
    assert commands(advice()) == [["install", "absent-one<0.4,>=0.3.29", "absent_two"]]
    assert commands(advice("node")) == [["install", "absent-one<0.4,>=0.3.29"]]


@pytest.mark.parametrize(
    ("origin", "source"),
    [
        (
            {"url": "https://host/t.git", "vcs_info": {"vcs": "git", "commit_id": COMMIT}},
            [f"git+https://host/t.git@{COMMIT}"],
        ),
        ({"url": "file:///a%20b", "dir_info": {}}, ["/a b"]),
        ({"url": "file:///a", "dir_info": {"editable": True}}, ["-e", "/a"]),
        ({"url": "https://host/tallystick-9.0.tar.gz"}, ["https://host/tallystick-9.0.tar.gz"]),
    ],
)
def test_core_install_advice_uses_the_original_install_source(
    origin: dict[str, Any], source: list[str], copy: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "tallystick_core._core", None)
    (copy / "direct_url.json").write_text(json.dumps(origin))
    assert "cargo" in str(not_installed("This", ModuleNotFoundError(name="x"), "node"))
    packages, core = commands(advice())
    assert packages[1:] == ["absent-one<0.4,>=0.3.29", "absent_two"]
    assert core == ["install", "--force-reinstall", "--no-deps", "--no-cache-dir", *source]


def test_wheel_without_core_advises_installing_from_source(
    copy: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "tallystick_core._core", None)
    wheel = "file:///dist/tallystick-9.0-py3-none-any.whl"
    (copy / "direct_url.json").write_text(json.dumps({"url": wheel, "archive_info": {}}))
    assert advice().endswith("reinstall Tallystick from source.")


@pytest.mark.usefixtures("copy")
@pytest.mark.parametrize("extra", ["node", "cluster", "gateway", "console", "bridge", "s3"])
def test_on_windows_only_the_sdks_extras_are_worth_installing(extra, monkeypatch) -> None:
    monkeypatch.setattr("platform.system", lambda: "Windows")
    assert (advice(extra) == "Run it on a Linux machine.") == (extra != "s3")


@pytest.mark.thorough
def test_node_commands_need_only_the_node_extra() -> None:
    """A machine that only runs a node has just `tallystick[node]` installed."""
    program = (
        "import sys\n"
        "sys.modules |= dict.fromkeys(('psutil', 'aiohttp', 'starlette', 'uvicorn'))\n"
        "from tallystick_cli.command_table import entries, load\n"
        "names = [name for name, each in entries().items() if each.extra == 'node']\n"
        "assert 'node' in names\n"
        "for name in names: load(name)"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
