"""Shrinks a node's caches and buffers, so that they are full in a young ledger too."""

import sqlite3
from functools import partialmethod

from rocksdict import BlockBasedOptions, Cache

from tallystick_node.reading.block_cache import BlockCache
from tallystick_node.storage import database

_BYTES = 256 * 1_024
_table_options, _connect = database._table_options, sqlite3.connect


def _small_table_options():
    options, table = _table_options(), BlockBasedOptions()
    table.set_block_cache(Cache(_BYTES))
    options.set_block_based_table_factory(table)
    options.set_write_buffer_size(2 * _BYTES)
    return options


def _connect_with_short_wal(*arguments, **options):
    connection = _connect(*arguments, **options)
    connection.execute("PRAGMA wal_autocheckpoint = 32")
    connection.execute("PRAGMA cache_size = 32")
    return connection


def apply() -> None:
    database._table_options, sqlite3.connect = _small_table_options, _connect_with_short_wal
    BlockCache.__init__ = partialmethod(BlockCache.__init__, max_bytes=_BYTES)
