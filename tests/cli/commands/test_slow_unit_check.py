"""A command that sends checks the address book's decimals, however slowly the nodes respond."""

from dataclasses import replace
from pathlib import Path

import pytest
from tests.cli.commands.command_line import cluster, market, run

from tallystick import ConnectionFailed
from tallystick.resources.rows import Rows
from tallystick.texts.address_book import load_book
from tallystick_cli.support.options import session
from tallystick_ledger.state_rows import UnitRow

__all__ = ["cluster", "market", "run"]


@pytest.mark.usefixtures("market")
@pytest.mark.parametrize(("ever_responds", "code"), [(True, 6), (False, 5)])
@pytest.mark.parametrize("command", ["transfer till shop 1 USD", "issue till 1 USD"])
def test_wrong_decimals_move_no_money(run, cluster, monkeypatch, command, ever_responds, code):
    book, get = load_book(Path()), Rows.get
    book.units["USD"] = replace(book.units["USD"], exponent=10)
    book.save(replace=True)

    async def slow(self, table, *args, **options):
        if table is UnitRow and (options.get("deadline_s") or not ever_responds):
            raise ConnectionFailed("No node responded.")
        return await get(self, table, *args, **options)

    monkeypatch.setattr(Rows, "get", slow)
    before = [row.balance for row in cluster.ledger.state.accounts]
    assert run(*command.split()).exit_code == code
    assert [row.balance for row in cluster.ledger.state.accounts] == before


@pytest.mark.usefixtures("market")
def test_a_check_that_timed_out_does_not_replace_the_one_before_sending(monkeypatch):
    async def unreachable(*_, **__):
        raise ConnectionFailed("No node responded.")

    with session(None) as opened:
        monkeypatch.setattr(Rows, "get", unreachable)
        opened.load_units()
        with pytest.raises(ConnectionFailed):
            opened.load_units(deadline_s=None)
