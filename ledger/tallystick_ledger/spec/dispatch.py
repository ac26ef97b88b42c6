"""Decodes a record and dispatches it to the rule for its kind.

`tallystick_ledger.records.decode` performs stage 1 ("shape") of semantics.md section 3. The
remaining stages are in the function named after the kind, such as `money.transfer` for TRANSFER and
`grants.list_` for LIST.
"""

from types import ModuleType
from typing import Final

from tallystick_ledger import records
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import BytesLike
from tallystick_ledger.errors import RecordError
from tallystick_ledger.records import Kind, Raw
from tallystick_ledger.results import Effect
from tallystick_ledger.spec import (
    cards,
    channels,
    corrections,
    debts,
    delegation,
    grants,
    hold_lifecycle,
    issuers,
    key_recovery,
    limits,
    mandates,
    membership,
    meters,
    netting,
    proposals,
    registry,
    reserving,
    tick,
    transfer,
    units,
)
from tallystick_ledger.spec.refusal import Refused
from tallystick_ledger.spec.signer_checks import RecordContext
from tallystick_ledger.spec.state import State

_MODULES: Final = (
    transfer,
    reserving,
    hold_lifecycle,
    meters,
    mandates,
    debts,
    channels,
    registry,
    key_recovery,
    cards,
    units,
    issuers,
    grants,
    limits,
    delegation,
    corrections,
    netting,
    tick,
    proposals,
    membership,
)


def execute(state: State, place: RecordContext, data: BytesLike) -> list[Effect]:
    """Executes one encoded record and returns its effects, in order.

    Raises:
        Refused: With the code of the first check that fails. The state is unchanged.
        ApprovalsPending: The record is a proposal that needs more operator signatures.
    """
    try:
        record = records.decode(data, state.rules.version)
    except RecordError as error:
        raise Refused(error.code) from error
    if isinstance(record, Raw):
        raise Refused(Code.UNKNOWN_KIND)
    module, name = _RULES[record.KIND]
    effects: list[Effect] = getattr(module, name)(state, place, record)
    return effects


def _find_rule(kind: Kind) -> tuple[ModuleType, str]:
    """Finds the module and name of the rule function for a record kind."""
    names = (kind.name.lower(), f"{kind.name.lower()}_")
    return next(
        (module, name)
        for module in _MODULES
        for name in names
        if "record" in getattr(getattr(module, name, None), "__annotations__", ())
    )


_RULES: Final = {each.KIND: _find_rule(each.KIND) for each in records.RECORD_TYPES.values()}
