"""The exceptions that `tallystick_ledger` raises.

The hierarchy:

    LedgerError
    ├── FieldError (ValueError)        an argument has the wrong length, range or type
    ├── RecordError (ValueError)       a record that the kernel rejects with `code` (70 and up)
    ├── RefusedError (ValueError)      input rejected before sequencing; `code` is 1 to 63
    │   └── MalformedError             `code` is MALFORMED
    ├── GenesisError (ValueError)      invalid genesis
    │   └── UnknownRulesError          its rules version is newer than this release
    ├── RowError (ValueError)          invalid state row, result, effect or leaf
    ├── ProofError (ValueError)        invalid proof, note, checkpoint or receipt
    │   ├── RefusedRecordError         a valid receipt of a refusal; has `code`
    │   └── UnknownNodesError          signed by nodes that the verifier does not know
    ├── TokenError (ValueError)        a read token that is invalid for its call
    └── SavedTextError (ValueError)    invalid user-supplied file; has `line` and `column`

`RecordError` and `RefusedError` carry a `Code`, whose `advice` suggests what to do.
"""

from tallystick_ledger.codes import Code


class LedgerError(Exception):
    """Base class for all exceptions in this package."""


class FieldError(LedgerError, ValueError):
    """A value has the wrong type, length or range for its field."""


class CodedError(LedgerError, ValueError):
    def __init__(self, code: Code, detail: str) -> None:
        super().__init__(f"{code.name}: {detail}")
        self.code = code
        self.detail = detail


class RecordError(CodedError):
    """A record is invalid regardless of the ledger's state.

    The ledger would sequence it and then reject it in stage 1 of semantics.md section 3.
    """


class RefusedError(CodedError):
    """An envelope or block was rejected before being added to the log."""


class MalformedError(RefusedError):
    def __init__(self, detail: str) -> None:
        super().__init__(Code.MALFORMED, detail)


class GenesisError(LedgerError, ValueError):
    """A genesis is malformed or inconsistent."""


class UnknownRulesError(GenesisError):
    """A genesis names a rules version of a later release."""


class RowError(LedgerError, ValueError):
    """A state row, result, effect or log leaf is malformed."""


class ProofError(LedgerError, ValueError):
    """A proof, receipt or checkpoint is malformed or fails verification."""


class RefusedRecordError(ProofError):
    """A receipt is valid, and proves that the ledger refused its record with `code`."""

    def __init__(self, code: Code) -> None:
        super().__init__(
            f"the ledger refused the receipt's record ({code.name}), so it paid nothing"
        )
        self.code = code


class UnknownNodesError(ProofError):
    """A checkpoint has too few signatures from known nodes, but also has signatures from unknown
    nodes.

    The nodes may have joined recently. Retry with a newer members file.
    """


class TokenError(LedgerError, ValueError):
    """A read token is malformed, or is not valid for the call that it came with."""


class SavedTextError(LedgerError, ValueError):
    """A user-supplied text file could not be parsed.

    Attributes:
        reason: What is wrong and how to fix it.
        line: The 1-based line number, or 0 if the error has no single location.
        column: The 1-based column, or 0 for the whole line.
    """

    def __init__(self, reason: str, line: int = 0, column: int = 0) -> None:
        place = f"line {line}, column {column}: " if column else f"line {line}: "
        super().__init__(f"{place if line else ''}{reason}")
        self.reason = reason
        self.line = line
        self.column = column
