"""Writes authority.md from the table: `python -m tests.differential.authority`."""

from pathlib import Path
from typing import Final

from tests.differential.authority_table import ELSE, NOT_SYSTEM, ROWS, Row
from tests.differential.authority_world import PARTIES, SIGNERS

from tallystick_ledger.codes import Code
from tallystick_ledger.records import Scope

PAGE: Final = Path(__file__).parents[2] / "docs/internals/authority.md"
_COLUMNS: Final = (*PARTIES, "operator", "node")
_HEAD: Final = """\
# Who may sign what

This table shows the result code for a record that is valid except, possibly, for its signer. The
rules are in [semantics.md](semantics.md) section 3. The tests run each of the {rows} rows with each
of {signers} signing keys, against both the Python specification and the Rust kernel.
`python -m tests.differential.authority` generates this page from
`tests/differential/authority_table.py`.

The columns are the parties that might sign:

- The **payer** owns the debit account of a payment, hold or channel. It also owns the account in
  ACCOUNT and CREDIT_LIMIT records, and is the principal in KEY records.
- The **payee** owns the credit account and the draft rate card.
- The **issuer** issues the unit.
- The **stranger** has an account in the unit but is not a party to the record.
- The **operator** has OPERATE and AUDIT keys, and the **node** has its NODE key from the genesis.
  The other four parties each have a key of every other scope.

A key whose scope is not in the second column gets SCOPE_DENIED, whoever owns it. READ, AUDIT and
CHANNEL keys can therefore sign only their own revocation or, for CHANNEL keys, rotation. A "-"
means that the party has no key with a listed scope. Another principal's private object gives the
same code as an object that does not exist.

| record | scopes | {columns} |
|---|---|{rules}|
"""


def page() -> str:
    """The text of authority.md."""
    head = _HEAD.format(
        signers=len(SIGNERS),
        rows=len(ROWS),
        columns=" | ".join(_COLUMNS),
        rules="|".join("---" for _ in _COLUMNS),
    )
    return head + "".join(_line(row) for row in ROWS)


def _line(row: Row) -> str:
    named = ", ".join(scope.name for scope in Scope if scope in row.scopes)
    if row.scopes == NOT_SYSTEM:
        named = "all but NODE and OPERATE"
    cells = [row.name, named, *(_cell(row, party) for party in _COLUMNS)]
    return f"| {' | '.join(cells)} |\n"


def _cell(row: Row, party: str) -> str:
    """Formats a party's result code, with the scopes that get a different one."""
    own = [scope for who, scope in SIGNERS if who == party and scope in row.scopes]
    if not own:
        return "-"
    usual = row.answers.get(party, row.answers.get(ELSE, Code.OK)).name
    others = [
        f"{scope.name}: {row.answer(party, scope).name}"
        for scope in own
        if row.answer(party, scope).name != usual
    ]
    return f"{usual} ({', '.join(others)})" if others else usual


def main() -> None:
    """Writes the page."""
    PAGE.write_text(page(), encoding="utf-8")


if __name__ == "__main__":
    main()
