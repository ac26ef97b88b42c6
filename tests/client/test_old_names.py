"""Each method has one name in the docs and in our own programs; older names still work."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tallystick import AsyncClient, Client
from tallystick.blocking_groups import BlockingOldNames
from tallystick.old_names import AsyncOldNames

NAMES = sorted(name for name in vars(AsyncOldNames) if not name.startswith("_"))
USES = re.compile(rf"[Cc]lient\.({'|'.join(NAMES)})\b(?!\.py)")
OURS = ("apps", "cli", "client", "cluster", "loadtests", "docs")
# These files document the old names, or decisions that predate the method groups.
ABOUT_THEM = (
    "client/tallystick/old_names.py",
    "client/tallystick/blocking_groups.py",
    "docs/internals/adr/",
)


def uses(root: Path) -> Iterator[str]:
    for directory in OURS:
        for path in (root / directory).rglob("*.*"):
            place = str(path.relative_to(root))
            if path.suffix in {".py", ".md"} and not place.startswith(ABOUT_THEM):
                yield from (f"{place}: {each[0]}" for each in USES.finditer(path.read_text()))


def test_sync_and_async_clients_keep_the_old_method_names() -> None:
    assert len(NAMES) > 70
    blocking = {name for name in vars(BlockingOldNames) if not name.startswith("_")}
    assert set(NAMES) == blocking


@pytest.mark.parametrize("kind", [AsyncClient, Client])
def test_each_old_name_maps_to_a_resource_method(kind: type[AsyncClient] | type[Client]) -> None:
    for name in NAMES:
        group, method = vars(getattr(kind, name))["of_group"]
        assert hasattr(getattr(kind, group), method), name


def test_repository_does_not_use_old_method_names(repository_root: Path) -> None:
    assert USES.search("await self._client.transfer(mine, theirs, 1)")
    assert not list(uses(repository_root))
