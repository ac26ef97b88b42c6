"""Writes the snapshot of a release's public API to `api/VERSION.json`.

    python -m tests.released.snapshot 0.4.0

To add a release, add its commit to `programs.RELEASES` first. A snapshot has the entries that its
release added or changed, so the public API of a release is its snapshot on top of the earlier ones.
`test_public_api.py` checks all of them.
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.released import interfaces, python_api
from tests.released.programs import RELEASES, ROOT, extract, package_folders

# Imports the packages from the folders in its arguments. Only the compiled core is this checkout's.
DESCRIBE = """
import glob, json, sys, tallystick_core
sys.meta_path = [each for each in sys.meta_path if "editable" not in repr(each).lower()]
others = [each for each in sys.path[1:] if not glob.glob("tallystick*/__init__.py", root_dir=each)]
sys.path[:] = sys.argv[1:] + others
from tests.released.snapshot import describe
print(json.dumps(describe()))
"""


def describe() -> dict[str, str]:
    """Returns the public API of the packages that this process imports."""
    found: dict[str, str] = {}
    for key, value in (
        *python_api.entries(),
        *interfaces.entries(),
        *interfaces.metric_entries(),
    ):
        found[key] = found.get(key) or value
    return found


def path_of(version: str) -> Path:
    return Path(__file__).with_name("api") / f"{version}.json"


def read(version: str) -> dict[str, str]:
    return json.loads(path_of(version).read_text(encoding="utf-8"))


def main(version: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        extract(RELEASES[version], Path(directory))
        command = [sys.executable, "-c", DESCRIBE, *package_folders(Path(directory)), ROOT]
        found = json.loads(subprocess.check_output(command, cwd=directory))
    earlier = list(RELEASES)[: list(RELEASES).index(version)]
    known = {entry for each in earlier for entry in read(each).items()}
    added = dict(sorted(found.items() - known))
    path_of(version).write_text(json.dumps(added, indent=0) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main(sys.argv[1])
