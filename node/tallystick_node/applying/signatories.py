"""Reads from the ledger's state who may decide on a restore, and which powers it could revive."""

from collections.abc import Iterator

from tallystick_core import Kernel

from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.operator_proof import Signatories
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import Scope
from tallystick_ledger.state_rows import KeyRow, KeyStatus, Table, UnitControlRow
from tallystick_node.limits import MAX_READ_ROWS


def read_signatories(kernel: Kernel, genesis: Genesis) -> Signatories:
    ids = kernel.operators()
    operators = {
        row.key: row.principal
        for at in range(0, len(ids), ID_BYTES)
        for row in keys_of(kernel, ids[at : at + ID_BYTES])
        if row.scope is Scope.OPERATE and row.status is KeyStatus.ACTIVE
    }
    membership = Membership.from_rows(genesis, kernel.nodes())
    return Signatories.of(operators, kernel.status().operator_quorum, membership)


def encode_powers(kernel: Kernel, genesis: Genesis) -> tuple[bytes, bytes]:
    """Returns a value that changes with the providers, and one for rules, issuers and ceilings.

    Only a unit with a control row can have another issuer or a ceiling, so new units do not count.
    """
    status = kernel.status()
    rows = UnitControlRow.split(kernel.rows(Table.UNIT_CONTROL, kernel.units(status.units)))
    controls = [row for row in rows if any(row)]
    units = kernel.rows(Table.UNIT, b"".join(row[:ID_BYTES] for row in controls))
    providers = read_signatories(kernel, genesis).encode(b"").encode()
    return providers, b"%d %b%b" % (status.rules_version, b"".join(controls), units)


def keys_of(kernel: Kernel, principal: bytes) -> Iterator[KeyRow]:
    """Yields all keys of a principal, including those that are not active."""
    after = b""
    while True:
        rows, after = kernel.page(Table.KEY, Table.PRINCIPAL, principal, after, MAX_READ_ROWS)
        yield from map(KeyRow.decode, KeyRow.split(rows))
        if not after:
            return
