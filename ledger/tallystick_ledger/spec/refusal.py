"""The exceptions and helpers with which rules reject records.

Rules call `require` and `require_row`, one line per check, in the documented order. A rejection is
an expected outcome that becomes the record's result, so `Refused` never escapes from `apply`. All
checks precede the first write, so a rejected record changes nothing.
"""

from typing import TypeVar

from tallystick_ledger.codes import Code
from tallystick_ledger.errors import LedgerError

_Row = TypeVar("_Row")


class Refused(LedgerError):  # noqa: N818 - an outcome, not an error
    """A record was rejected with the result `code` and an optional `detail`."""

    def __init__(self, code: Code, detail: int = 0) -> None:
        super().__init__(code.name)
        self.code = code
        self.detail = detail


class ApprovalsPending(LedgerError):  # noqa: N818 - an outcome, not an error
    """A proposal was recorded but needs `missing` more operator signatures."""

    def __init__(self, missing: int) -> None:
        super().__init__(f"the proposal needs {missing} more operator signatures")
        self.missing = missing


def require(condition: bool, code: Code) -> None:
    if not condition:
        raise Refused(code)


def require_row(row: _Row | None, code: Code) -> _Row:
    """Returns `row`, or rejects the record with `code` if it is None."""
    if row is None:
        raise Refused(code)
    return row
