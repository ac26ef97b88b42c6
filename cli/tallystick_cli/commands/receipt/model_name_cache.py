"""Names a receipt's model and meters, from its labels or else from a cache.

Nodes of earlier releases sign no labels. So `tallystick receipt` also looks the names up and caches
them beside the profile, for `tallystick verify`. Cached names are not part of the proof.
"""

import json
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from tallystick.errors import ConfigurationError
from tallystick.texts.text_files import read_json, write_text
from tallystick_cli.support.charge_descriptions import Bills, describe_usage
from tallystick_cli.support.cited_records import find_record
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.report_period import resolve_name_ids
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import AccountId
from tallystick_ledger.proofs.labels import Labels
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import Capture, Meter, ServedUsage, decode

FILE_NAME: Final = "tallystick-usage-names.json"
# Each receipt of a capture adds an entry for its hold. The oldest entries are dropped.
_MAX_ENTRIES: Final = 10_000


@dataclass(frozen=True, slots=True)
class NamedUsage:
    """A charge's usage with model and meter names, as text and as JSON data.

    Unknown names are None in `data`.
    """

    text: str
    data: dict[str, Any]


def look_up_usage(
    opened: Session, account: AccountId, receipt: SignedReceipt, origin: str
) -> NamedUsage | None:
    """Fetches and caches the names for a receipt's usage. Returns None if it has none."""
    charge = _extract_charge(receipt)
    if charge is None:
        return None
    (record, usage), bills = charge, Bills(opened)
    if entry := find_record(opened, account, receipt.sequence):
        bills.load_terms_from_history(account, [entry])
    model = bills.model(record)
    texts = resolve_name_ids(opened, [model or b"", *(meter for meter, _ in usage.lines)])
    if model is not None:
        texts[_model_key(record)] = texts[model]
    new = {f"{origin} {key.hex()}": text for key, text in texts.items()}
    old = [item for item in _read_cache(opened.directory).items() if item[0] not in new]
    cache = dict([*old, *new.items()][-_MAX_ENTRIES:])
    with suppress(OSError):  # the profile's directory may be read-only
        write_text(opened.directory / FILE_NAME, json.dumps(cache), mode=0o600)
    data = _attach_names(record, usage, cache, origin).data
    return NamedUsage(bills.describe(record, receipt.timestamp_ns), data)


def cached_usage(directory: Path, receipt: SignedReceipt, origin: str) -> NamedUsage | None:
    """Describes a receipt's usage offline, using IDs where no name is cached."""
    charge = _extract_charge(receipt)
    return None if charge is None else _attach_names(*charge, _read_cache(directory), origin)


def proved_usage(labels: Labels, receipt: SignedReceipt) -> NamedUsage | None:
    """Describes a receipt's usage with its verified labels alone."""
    charge = _extract_charge(receipt)
    if charge is None:
        return None
    texts = {**labels.meters, _model_key(charge[0]): labels.model}
    return _attach_names(*charge, {f" {key.hex()}": x for key, x in texts.items() if x}, "")


def _extract_charge(receipt: SignedReceipt) -> tuple[Capture | Meter, ServedUsage] | None:
    record = try_read(lambda: decode(receipt.record), None)
    if isinstance(record, Capture | Meter) and record.usage and record.usage.lines:
        return record, record.usage
    return None


def _model_key(record: Capture | Meter) -> bytes:
    """Returns the cache key for a charge's model: its model ID, or else its hold ID."""
    return record.model if isinstance(record, Meter) else record.hold


def _attach_names(
    record: Capture | Meter, usage: ServedUsage, cache: dict[str, str], origin: str
) -> NamedUsage:
    def name(key: bytes) -> str | None:
        return cache.get(f"{origin} {key.hex()}")

    key = _model_key(record)
    texts: dict[bytes, str] = {
        meter: name(meter) or f"of meter {meter.hex()}" for meter, _ in usage.lines
    }
    texts[key] = name(key) or f"model {key.hex()}"
    has_model = isinstance(record, Meter) or name(key) is not None
    meters = [
        {"meter": meter.hex(), "name": name(meter), "quantity": str(count)}
        for meter, count in usage.lines
    ]
    text = describe_usage(usage, key if has_model else b"", texts)
    return NamedUsage(text, {"model": name(key), "meters": meters})


def _read_cache(directory: Path) -> dict[str, str]:
    with suppress(ConfigurationError):  # missing or corrupt
        if isinstance(cache := read_json(directory / FILE_NAME), dict):
            return {key: text for key, text in cache.items() if isinstance(text, str)}
    return {}
