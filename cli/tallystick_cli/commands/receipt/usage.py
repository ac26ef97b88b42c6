"""Names a receipt's model and meters from its labels, and looks up its prices."""

from dataclasses import dataclass
from typing import Any

from tallystick_cli.support.charge_descriptions import Bills, describe_usage
from tallystick_cli.support.cited_records import find_record
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId
from tallystick_ledger.proofs.labels import Labels
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import Capture, Meter, decode


@dataclass(frozen=True, slots=True)
class NamedUsage:
    """A charge's usage with model and meter names, as text and as JSON data.

    Unknown names are None in `data`.
    """

    text: str
    data: dict[str, Any]


def named_usage(receipt: SignedReceipt, labels: Labels | None) -> NamedUsage | None:
    """Describes a receipt's usage, if it has any. IDs stand in for names that the labels lack."""
    record = try_read(lambda: decode(receipt.record), None)
    if not (isinstance(record, Capture | Meter) and record.usage and record.usage.lines):
        return None
    usage, names = record.usage, labels.meters if labels else {}
    model_name = labels.model if labels else ""
    # A capture names only its hold, whose ID then stands for the model.
    model = record.model if isinstance(record, Meter) else record.hold if model_name else b""
    texts: dict[bytes, str] = {x: names.get(x) or f"of meter {x.hex()}" for x, _ in usage.lines}
    texts[model] = model_name or f"model {model.hex()}"
    meters = [
        {"meter": meter.hex(), "name": names.get(meter) or None, "quantity": str(count)}
        for meter, count in usage.lines
    ]
    data = {"model": model_name or None, "meters": meters}
    return NamedUsage(describe_usage(usage, model, texts), data)


def describe_with_prices(opened: Session, account: AccountId, receipt: SignedReceipt) -> str:
    """Describes a charge's usage with the prices that the ledger has for it."""
    bills = Bills(opened)
    if entry := find_record(opened, account, receipt.sequence):
        bills.load_terms_from_history(account, [entry])
    return bills.describe(decode(receipt.record), receipt.timestamp_ns)
