"""A store works on a file system without direct I/O, such as ramfs."""

from pathlib import Path

import pytest
from rocksdict import Options, Rdict
from tests.node.store_tools import append, entry, new_store, reopen

from tallystick_node.storage import database


def test_a_store_opens_without_direct_io(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def open_rocks(path: str, options: Options, **more: object) -> Rdict:
        rocks = Rdict(path, options, **more)
        newest = max(Path(path).glob("OPTIONS-*"))
        if "use_direct_io_for_flush_and_compaction=true" in newest.read_text():
            rocks.close()
            raise RuntimeError("Invalid argument: Direct I/O is not supported by the specified DB.")
        return rocks

    open_rocks.list_cf = Rdict.list_cf
    monkeypatch.setattr(database, "Rdict", open_rocks)
    store = new_store(tmp_path)
    append(store, [entry(1)], commit=1)
    store = reopen(store, tmp_path)
    assert store.payload(1) == entry(1).payload
    store.close()
