"""`tallystick show`: displays an envelope, its records and their results.

An ID is looked up in the whole ledger, not only among the caller's envelopes, so that another
principal's payment is never reported as one that will never happen.
"""

from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC
from functools import partial
from typing import Annotated, Any, Final

import typer

from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.reading.envelope_lookup import ANYBODY, EnvelopeInfo, Presence
from tallystick.texts.hexadecimal import digits_of, id_advice
from tallystick_cli.commands.history.command import RecordWriter, entry_data
from tallystick_cli.support.charge_descriptions import Bills
from tallystick_cli.support.cited_records import find_own_record
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.options import Options, receipt_data
from tallystick_cli.support.output import Report, Table, describe
from tallystick_cli.support.posted_records import readable_record, try_read
from tallystick_cli.support.record_descriptions import (
    Names,
    effect_phrase,
    is_estimate,
    mark_rejected,
    record_phrase,
    with_call_total,
)
from tallystick_cli.support.record_fields import RawOption, effect_json, format_fields, record_json
from tallystick_cli.support.session import Owns, Session
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import EnvelopeId, PrincipalId, SequenceNumber, TimestampNs
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import Capture, Kind, decode

app = typer.Typer(help="Show an envelope and its outcome.")

_WHO_CAN: Final = (
    "Only the signer's keys and AUDIT keys can read it (-k). If it paid or charged you, it "
    "appears in your account's history."
)
_ABSENT: Final = {
    Presence.NOT_YET: "No envelope{of} has this id yet. One may still be committed.",
    Presence.NEVER: "No envelope{of} has this id, and none ever will.",
    Presence.NOT_YOURS: f"No envelope of yours has this id; another principal's has. {_WHO_CAN}",
}
# Maximum records of an envelope in human-readable output; `--json` shows all.
_SHOWN: Final = 20


@app.command()
def show(
    options: Options,
    what: Annotated[str, typer.Argument(help="Envelope ID, or the sequence number of a record.")],
    principal: Annotated[
        str,
        typer.Option(
            help="Look up the envelope ID only among envelopes that this principal signed."
        ),
    ] = "",
    raw: RawOption = False,
) -> None:
    """Show an envelope's records and their results, by ID or sequence number.

    Given a sequence number, it also shows how another principal's record, such as a charge,
    affected your account.
    """
    by = _parse(what)
    with options.session(owner=_reader_matcher(by)) as opened:
        whose = opened.book.principal(principal) if principal else None
        info, absence = _find(opened, by, whose)
        if info.presence is not Presence.FOUND:
            own = None
            if info.presence is Presence.NOT_YOURS and isinstance(by, int):
                own = try_read(partial(_account_view, opened, by, is_raw=raw), None)
            report = own or Report({"presence": info.presence.name}, absence)
        else:
            names = Names.of(opened)
            shown = _shown_records(info, by)
            bills = {} if raw else _describe_charges(opened, info, shown)
            report = _build_report(info, names, shown, bills, is_raw=raw)
    options.print(report)


def _account_view(opened: Session, sequence: int, *, is_raw: bool) -> Report | None:
    """Reports how a record signed by another principal affected the signer's account, if it did."""
    found = find_own_record(opened, sequence)
    if found is None:
        return None
    account, entry = found
    names, bills = Names.of(opened), Bills(opened)
    table = RecordWriter(account, names, UTC, is_raw=is_raw, bills=bills).table([entry])
    data = {
        # the envelope itself is still not readable with this key
        "presence": Presence.NOT_YOURS.name,
        "account": account.hex(),
        "record": entry_data(entry),
        "description": bills.describe(readable_record(entry), entry.timestamp_ns) or None,
    }
    summary = f"Record {sequence}, from the history of your account {names.account(account)}."
    return Report(data, summary, table=table)


def _reader_matcher(by: EnvelopeId | SequenceNumber) -> Owns:
    """Returns a predicate that matches the keys allowed to read the envelope."""

    def reads(opened: Session, signer: Signer) -> bool:
        found = opened.client.get_envelope(by, signer=signer)
        return found.presence is Presence.FOUND

    return reads


def _parse(text: str) -> EnvelopeId | SequenceNumber:
    digits = digits_of(text)
    if len(digits) == 2 * ID_BYTES:
        try:
            return EnvelopeId(bytes.fromhex(digits))
        except ValueError:
            pass
    number = text.strip()
    if number.isascii() and number.isdigit() and 0 < int(number) < 2**64:
        return SequenceNumber(int(number))
    raise InvalidArgument(
        f"Invalid envelope ID or sequence number: {text!r}.", advice=id_advice(text)
    )


def _find(
    opened: Session, by: EnvelopeId | SequenceNumber, whose: PrincipalId | None
) -> tuple[EnvelopeInfo, str]:
    """Looks up an envelope and returns it with the message to show if it is absent."""
    if isinstance(by, int):
        return _find_record(opened, by)
    if whose is not None:
        info = opened.client.get_envelope(by, principal=whose)
        return info, _not_found_message(info, f" of {opened.book.principal_name(whose)}")
    info = opened.client.get_envelope(by, principal=ANYBODY)
    return info, _not_found_message(info)


def _not_found_message(info: EnvelopeInfo, whose: str = "") -> str:
    return _ABSENT.get(info.presence, "").format(of=whose)


def _find_record(opened: Session, number: SequenceNumber) -> tuple[EnvelopeInfo, str]:
    info = opened.client.get_envelope(number)
    if info.presence is Presence.FOUND:
        return info, ""
    if number < opened.client.status().next_sequence:
        said = f"Record {number} is not yours: another principal signed it. {_WHO_CAN}"
        return EnvelopeInfo(Presence.NOT_YOURS), said
    return info, f"The ledger has no record {number} yet."


def _shown_records(info: EnvelopeInfo, by: EnvelopeId | SequenceNumber) -> dict[int, bytes]:
    """Returns the records to describe, by index. Of a large envelope, these are the first ones, or
    else the later one that was asked for.
    """
    heads = list(Envelope.parse(info.envelope).heads())
    wanted = by - info.receipt.sequence if isinstance(by, int) and info.receipt else 0
    up_to_wanted = [head for head in heads if head.index <= wanted]
    shown = up_to_wanted[-1:] if len(up_to_wanted) > _SHOWN else heads[:_SHOWN]
    return {head.index: bytes(head.data) for head in shown}


def _describe_charges(
    opened: Session, info: EnvelopeInfo, shown: Mapping[int, bytes]
) -> dict[int, str]:
    records = {index: try_read(partial(decode, data), None) for index, data in shown.items()}
    bills = Bills(opened)
    bills.load_terms(records.values())
    for index, record in records.items():
        if isinstance(record, Capture) and record.usage and bills.model(record) is None:
            sequence = index + (0 if info.receipt is None else info.receipt.sequence)
            if found := try_read(partial(find_own_record, opened, sequence), None):
                bills.load_terms_from_history(found[0], [found[1]])
    at_ns = TimestampNs(0 if info.receipt is None else info.receipt.timestamp_ns)
    return {index: bills.describe(record, at_ns) for index, record in records.items()}


def _build_report(
    info: EnvelopeInfo,
    names: Names,
    shown: Mapping[int, bytes],
    bills: Mapping[int, str],
    *,
    is_raw: bool,
) -> Report:
    envelope = Envelope.parse(info.envelope)
    header = envelope.header
    records = [record_data(head.index, bytes(head.data), info) for head in envelope.heads()]
    data: dict[str, Any] = {
        "presence": "FOUND",
        "envelope_id": header.envelope_id.hex(),
        "signer": header.signer.hex(),
        "valid_until_ns": header.valid_until_ns,
        "atomic": header.atomic,
        "receipt": None if info.receipt is None else receipt_data(info.receipt),
        "error": None if info.refusal is None else describe(info.refusal),
        "records": records,
        "effects": [effect_json(effect) for effect in info.effects],
    }
    if info.refusal is not None:
        summary = f"Committed, but not executed: {info.refusal.details}"
    else:
        receipt = info.receipt
        done = "all executed" if receipt is None or receipt.ok else "some rejected"
        if receipt is not None and receipt.missing_signatures and receipt.error() is None:
            done = f"waiting for {counted(receipt.missing_signatures, 'more operator')}"
        plural = "" if header.record_count == 1 else "s"
        summary = f"{header.record_count} record{plural}, {done}."
    if len(records) > len(shown):
        which = f"The first {_SHOWN} are" if 0 in shown else "Only this one is"
        summary += f" {which} shown; --json has all."
        records = [each for each in records if each["index"] in shown]
        info = replace(info, effects=tuple(x for x in info.effects if x.record_index in shown))
    return Report(
        data,
        summary,
        [
            ("envelope", header.envelope_id.hex()),
            ("signer", header.signer.hex()),
            ("sequence", "-" if info.receipt is None else str(info.receipt.sequence)),
        ],
        _raw_table(records, info) if is_raw else _records_table(shown, records, info, names, bills),
    )


def _raw_table(records: list[dict[str, Any]], info: EnvelopeInfo) -> Table:
    rows = [
        (str(record["index"]), record["kind"], record["code"], format_fields(record["fields"]))
        for record in records
    ]
    rows += [
        ("", "effect", effect.cause.name, format_fields(record_json(effect)))
        for effect in info.effects
    ]
    return Table(("record>", "kind", "result", "fields"), rows)


def _records_table(
    encoded: Mapping[int, bytes],
    records: list[dict[str, Any]],
    info: EnvelopeInfo,
    names: Names,
    bills: Mapping[int, str],
) -> Table:
    """Builds the table that describes an envelope's records and effects in words.

    Piped output has the same rows and first three columns as `--raw`.
    """
    shown, piped = [], []
    for record in records:
        index, code = record["index"], record["code"]
        phrase = record_line(index, encoded[index], info, names, code)
        phrase += f", for {bills[index]}" if bills.get(index) else ""
        piped.append((str(index), record["kind"], code, phrase))
        shown.append((str(index), phrase))
    for effect in info.effects:
        phrase = str(effect_phrase(effect, names))
        piped.append(("", "effect", effect.cause.name, phrase))
        shown.append(("", phrase))
    return Table(("record>", "what"), shown, piped=piped, explains_itself=True)


def record_line(index: int, data: bytes, info: EnvelopeInfo, names: Names, code: str) -> str:
    """Describes one record of an envelope and its result in a single line."""
    own = [effect for effect in info.effects if effect.record_index == index]
    hints = [account for each in own for account in (each.debit_account, each.credit_account)]
    try:
        record = decode(data)
        phrase = record_phrase(record, names, *hints)
    except LedgerError as error:
        return f"unreadable record: {error}"
    result = Code[code] if code in Code.__members__ else Code.OK
    if result is not Code.OK:
        return str(mark_rejected(phrase, result))
    phrase = with_call_total(phrase, record, own)
    missing = 0 if info.receipt is None else info.receipt[index].detail
    return f"{phrase} (waits for {counted(missing, 'more operator')})" if missing else str(phrase)


def record_data(index: int, data: bytes, info: EnvelopeInfo) -> dict[str, Any]:
    """Returns one record of an envelope and its result as JSON data."""
    number = int.from_bytes(data[:2], "little")
    try:
        fields = record_json(decode(data))
    except LedgerError as error:
        fields = {"unreadable": str(error)}
    result = None if info.receipt is None else info.receipt[index]
    if result is not None:
        code = result.code.name
    else:
        code = "" if info.refusal is None else info.refusal.code
    return {
        "index": index,
        "kind": Kind(number).name if number in set(Kind) else f"{number:#06x}",
        "code": code,
        "detail": 0 if result is None else result.detail,
        "fields": fields,
        "estimated": is_estimate(try_read(partial(decode, data), None)),
    }
