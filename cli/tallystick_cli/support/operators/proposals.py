"""Describes proposals in words, and signs several of them as one change."""

from collections.abc import Sequence
from dataclasses import dataclass

from tallystick.environment import MACHINE
from tallystick.errors import CapExceeded
from tallystick.resources.proposals import Order
from tallystick.results import Receipt
from tallystick_cli.support.formatting import counted, format_duration, moment
from tallystick_cli.support.keyring import key_name
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.record_descriptions import Names, record_phrase
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.limits import MAX_ORDERS
from tallystick_ledger.records import (
    Authority,
    AuthorityOperation,
    Ceiling,
    Issuer,
    Key,
    KeyOperation,
    Node,
    NodeOperation,
    NodeRole,
    Principal,
    Quorum,
    Raw,
    Record,
    ReferenceWindow,
    Suspend,
    Zone,
    decode,
)


@dataclass(frozen=True, slots=True)
class Signed:
    """The result of `propose`.

    Attributes:
        receipt: The receipt of the envelope with the signatures.
        pending: The proposals among the records that still need signatures.
        deferred: The number of records that exceeded the signer's limit on pending proposals.
    """

    receipt: Receipt
    pending: Sequence[Order]
    deferred: int

    @property
    def facts(self) -> list[tuple[str, str]]:
        """A report's lines with the names that the other operators pass to `proposal sign`."""
        return [("proposal", each.name) for each in self.pending]


def propose(
    opened: Session, records: Sequence[Record | bytes], *, may_defer: bool = False
) -> Signed:
    """Signs records in one atomic envelope, and adds to a pending proposal where there is one.

    Records with a nonce differ each time that they are encoded. Reusing the pending bytes lets
    operators approve a change by running the same command, and makes it safe to repeat.
    `may_defer` leaves out the records that would exceed the signer's limit on pending proposals.
    """
    client = opened.client
    waiting = try_read(client.orders, [])
    room = MAX_ORDERS - sum(each.signers[:1] == (client.principal,) for each in waiting)
    draft, signed = client.draft(), set[bytes]()
    for record in records:
        wanted = decode(record) if isinstance(record, bytes) else record
        same = [each for each in waiting if each.record == wanted]
        if same:
            encoded = min(same, key=lambda each: each.missing).encoded
        elif room > 0 or not (may_defer and signed):  # else the ledger refuses it
            encoded, room = _encode(record), room - 1
        else:
            continue
        draft.add_encoded(encoded)
        signed.add(encoded)
    receipt = client.submit(draft.seal(atomic=True))
    try:
        receipt.require_ok()
    except CapExceeded as error:
        if room < 0:
            error.advice = (
                f"An operator can have at most {MAX_ORDERS} pending proposals. Wait until the "
                "others have approved some of yours, or until they expire."
            )
        raise
    pending = try_read(client.orders, []) if receipt.missing_signatures else []
    own = [each for each in pending if each.encoded in signed]
    return Signed(receipt, own, len(records) - len(signed))


def _encode(record: Record | bytes) -> bytes:
    if isinstance(record, bytes):
        return record
    return record.encode(MACHINE.random_bytes(record.nonce_bytes))


def key_proposal(opened: Session, receipt: Receipt, key: PublicKey) -> list[tuple[str, str]]:
    """Returns a report's line with the name of the pending proposal about a key, if any."""
    pending = try_read(opened.client.orders, []) if receipt.missing_signatures else []
    about = (x for x in pending if isinstance(x.record, Key | Principal) and x.record.key == key)
    return [("proposal", each.name) for each in about]


def describe(providers: Providers, record: Record | Raw) -> str:
    """Returns a one-line description of what a proposal would do.

    Keys without a local name are printed in full, so that operators can compare them.
    """
    opened = providers.opened
    if isinstance(record, Key):
        return _describe_key_change(providers, record)
    if isinstance(record, Principal):
        return f"make {key_name(opened.directory, record.key)} an operator"
    if isinstance(record, Suspend):
        account = opened.book.account_name(record.account)
        return f"{record.operation.name.lower()} the account {account}, order {record.reference}"
    if isinstance(record, Ceiling | Issuer):
        return _describe_unit_change(opened, record)
    if isinstance(record, Node):
        return _describe_node_change(opened, record)
    return _describe_ledger_setting(record) or str(record_phrase(record, Names.of(opened)))


def _describe_key_change(providers: Providers, record: Key) -> str:
    name = key_name(providers.opened.directory, record.key)
    whose = providers.label(record.principal)
    if record.operation is KeyOperation.ADD and record.scope is not None:
        return f"add the {record.scope.name} key {name} to {whose}"
    scope = "".join(f"{each.scope.name} " for each in providers.keys if each.key == record.key)
    if record.operation is KeyOperation.RENEW:
        return f"extend the {scope}key {name} of {whose} until {moment(record.until_ns)}"
    return f"revoke the {scope}key {name} of {whose}"


def _describe_unit_change(opened: Session, record: Ceiling | Issuer) -> str:
    symbol = opened.book.symbol(record.unit) or record.unit.hex()
    if isinstance(record, Ceiling):
        return f"set the ceiling of {symbol} to {opened.format_amount(record.ceiling, record.unit)}"
    former, successor = map(opened.book.principal_name, (record.issuer, record.successor))
    return f"make {successor} the issuer of {symbol} instead of {former}"


def _describe_ledger_setting(record: Record | Raw) -> str:
    """Describes a record that changes a ledger-wide setting. Returns "" for others."""
    if isinstance(record, Zone):
        return f"publish version {record.version} of the time zone {record.name}"
    if isinstance(record, ReferenceWindow):
        return f"keep idempotency keys for {format_duration(record.window_ns)}, cap {record.cap:,}"
    if isinstance(record, Quorum):
        return f"set the quorum to {counted(record.quorum, 'operator')}"
    if isinstance(record, Authority):
        what = "trust" if record.operation is AuthorityOperation.ADD else "retire"
        return f"{what} the certificate authority {record.certificate_hash.hex()}"
    return ""


def _describe_node_change(opened: Session, record: Node) -> str:
    """Describes a membership change record.

    The node's other keys are omitted, because the proposal's fingerprint covers them.
    """
    done = f"{record.operation.name.lower()} node {record.raft_id}"
    if record.details is None:
        return f"{done} to voter" if record.operation is NodeOperation.PROMOTE else done
    votes = ", as a voter" if record.role is NodeRole.VOTER else ""
    key = key_name(opened.directory, record.details.keys.ledger_key)
    return f"{done} at {record.details.addresses} with the ledger key {key}{votes}"
