"""`tallystick show`: an envelope, its records, and their results.

An id is looked up in the whole ledger, not only among the envelopes of the key's principal. So
nobody reads that a payment will never happen just because it is somebody else's.
"""

from collections.abc import Mapping
from dataclasses import asdict, is_dataclass
from enum import Enum
from functools import partial
from itertools import islice
from typing import Annotated, Any, Final, TypeAlias

import typer

from tallystick.cli.bill import Bills
from tallystick.cli.opened import Owns, Session
from tallystick.cli.output import Report, Table, describe
from tallystick.cli.phrases import counted
from tallystick.cli.posted import afterwards
from tallystick.cli.session import Options, receipt_data
from tallystick.cli.words import Names, effect_phrase, record_phrase, refused
from tallystick.errors import AccessDenied, InvalidArgument, ProtocolError
from tallystick.keys.keyfile import Signer
from tallystick.reading.reads import ANYBODY, EnvelopeInfo, Presence
from tallystick.texts.hexadecimal import digits_of, id_advice
from tallystick.texts.sinks import TEXT_SUFFIX
from tallystick_ledger.codes import Code
from tallystick_ledger.envelope import Envelope
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import EnvelopeId, PrincipalId, SequenceNumber, TimestampNs
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import Kind, decode
from tallystick_ledger.results import Effect

app = typer.Typer(help="Show an envelope and what became of it.")

RawOption: TypeAlias = Annotated[
    bool, typer.Option("--raw", help="Print every field, with ids and smallest steps.")
]

_WHO_CAN: Final = (
    "Its signer's keys and AUDIT keys can read it (-k). If it paid you, it is in the history of "
    "your account."
)
_ABSENT: Final = {
    Presence.NOT_YET: "No envelope{of} has this id yet. One may still be ordered.",
    Presence.NEVER: "No envelope{of} has this id, and none ever will.",
    Presence.NOT_YOURS: f"No envelope of yours has this id; another principal's has. {_WHO_CAN}",
}
# Fields of records that can exceed 2^53, besides times in nanoseconds.
_WIDE: Final = frozenset(
    {
        *("amount", "maximum", "additional", "cumulative", "deposit", "limit", "price", "above"),
        *("cap", "cap_each", "debt_limit", "maximum_debit", "beyond", "reference", "delivered"),
    }
)
# Rows of a bulk envelope that people are shown; `--json` has all.
_SHOWN: Final = 20


@app.command()
def show(
    options: Options,
    what: Annotated[str, typer.Argument(help="An envelope id, or a sequence number.")],
    principal: Annotated[
        str, typer.Option(help="With an id: only envelopes that this principal signed.")
    ] = "",
    raw: RawOption = False,
) -> None:
    """Show an envelope, its records and their results, by id or by sequence number."""
    by = _parse(what)
    with options.session(owner=_reader_of(by)) as opened:
        whose = opened.book.principal(principal) if principal else None
        info, absence = _find(opened, by, whose)
        if info.presence is not Presence.FOUND:
            report = Report({"presence": info.presence.name}, absence)
        else:
            names = Names.of(opened)
            bills = {} if raw else _bills(opened, info)
            report = _report(info, names, bills, is_raw=raw)
    options.print(report)


def _reader_of(by: EnvelopeId | SequenceNumber) -> Owns:
    """Returns a test for keys of the principal that signed an envelope."""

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
        f"{text!r} is neither an envelope id nor a sequence number.", advice=id_advice(text)
    )


def _find(
    opened: Session, by: EnvelopeId | SequenceNumber, whose: PrincipalId | None
) -> tuple[EnvelopeInfo, str]:
    """Returns what the ledger holds, and what to say if that is nothing to be shown."""
    if isinstance(by, int):
        return _find_record(opened, by)
    if whose is not None:
        info = opened.client.get_envelope(by, principal=whose)
        return info, _absence(info, f" of {opened.book.principal_name(whose)}")
    try:
        info = opened.client.get_envelope(by, principal=ANYBODY)
        return info, _absence(info)
    except (AccessDenied, ProtocolError):  # an older node looks among this key's envelopes only
        info = opened.client.get_envelope(by)
    if info.presence is Presence.NEVER:
        return EnvelopeInfo(Presence.NOT_YOURS), (
            f"No envelope of yours has this id; another principal's may. {_WHO_CAN}"
        )
    return info, _absence(info, " of yours")


def _absence(info: EnvelopeInfo, whose: str = "") -> str:
    return _ABSENT.get(info.presence, "").format(of=whose)


def _find_record(opened: Session, number: SequenceNumber) -> tuple[EnvelopeInfo, str]:
    info = opened.client.get_envelope(number)
    if info.presence is Presence.FOUND:
        return info, ""
    if number < opened.client.status().next_sequence:
        said = f"Record {number} is not yours: another principal signed it. {_WHO_CAN}"
        return EnvelopeInfo(Presence.NOT_YOURS), said
    return info, f"The ledger has no record {number} yet."


def _bills(opened: Session, info: EnvelopeInfo) -> dict[int, str]:
    """What the charges that are shown were for, by the index of their records."""
    heads = list(islice(Envelope.parse(info.envelope).heads(), _SHOWN))
    records = {head.index: afterwards(partial(decode, bytes(head.data)), None) for head in heads}
    bills = Bills(opened)
    bills.learn(records.values())
    at_ns = TimestampNs(0 if info.receipt is None else info.receipt.timestamp_ns)
    return {index: bills.describe(record, at_ns) for index, record in records.items()}


def _report(info: EnvelopeInfo, names: Names, bills: Mapping[int, str], *, is_raw: bool) -> Report:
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
        "effects": [plain_effect(effect) for effect in info.effects],
    }
    if info.refusal is not None:
        summary = f"Ordered, but not executed: {info.refusal.details}"
    else:
        receipt = info.receipt
        done = "all done" if receipt is None or receipt.ok else "some refused"
        if receipt is not None and receipt.missing_signatures and receipt.error() is None:
            done = f"waiting for {counted(receipt.missing_signatures, 'more operator')}"
        plural = "" if header.record_count == 1 else "s"
        summary = f"{header.record_count} record{plural}, {done}."
    return Report(
        data,
        summary,
        [
            ("envelope", header.envelope_id.hex()),
            ("signer", header.signer.hex()),
            ("sequence", "-" if info.receipt is None else str(info.receipt.sequence)),
        ],
        _raw_table(records, info) if is_raw else _table(envelope, records, info, names, bills),
    )


def _raw_table(records: list[dict[str, Any]], info: EnvelopeInfo) -> Table:
    rows = [
        (str(record["index"]), record["kind"], record["code"], text_of(record["fields"]))
        for record in records[:_SHOWN]
    ]
    rows += [
        ("", "effect", effect.cause.name, text_of(plain_fields(effect))) for effect in info.effects
    ]
    return Table(("record>", "kind", "result", "fields"), rows)


def _table(
    envelope: Envelope,
    records: list[dict[str, Any]],
    info: EnvelopeInfo,
    names: Names,
    bills: Mapping[int, str],
) -> Table:
    """Words for people; for programs the same rows and first three columns as `--raw`."""
    shown, piped = [], []
    for head, record in zip(envelope.heads(), records[:_SHOWN], strict=False):
        index, code = str(record["index"]), record["code"]
        phrase = record_line(head.index, bytes(head.data), info, names, code)
        phrase += f", for {bills[head.index]}" if bills.get(head.index) else ""
        piped.append((index, record["kind"], code, phrase))
        shown.append((index, phrase))
    for effect in info.effects:
        phrase = str(effect_phrase(effect, names))
        piped.append(("", "effect", effect.cause.name, phrase))
        shown.append(("", phrase))
    return Table(("record>", "what"), shown, piped=piped, explains_itself=True)


def record_line(index: int, data: bytes, info: EnvelopeInfo, names: Names, code: str) -> str:
    """Returns what a record of an envelope did, in words; `code` is its result's."""
    own = (effect for effect in info.effects if effect.record_index == index)
    hints = [account for each in own for account in (each.debit_account, each.credit_account)]
    try:
        phrase = record_phrase(decode(data), names, *hints)
    except LedgerError as error:
        return f"unreadable record: {error}"
    result = Code[code] if code in Code.__members__ else Code.OK
    if result is not Code.OK:
        return str(refused(phrase, result))
    missing = 0 if info.receipt is None else info.receipt[index].detail
    return f"{phrase} (waits for {counted(missing, 'more operator')})" if missing else str(phrase)


def record_data(index: int, data: bytes, info: EnvelopeInfo) -> dict[str, Any]:
    """Returns a record of an envelope and its result for JSON."""
    number = int.from_bytes(data[:2], "little")
    try:
        fields = plain_fields(decode(data))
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
    }


def plain_effect(effect: Effect) -> dict[str, Any]:
    """Returns an effect for JSON."""
    return {"cause": effect.cause.name} | plain_fields(effect)


def plain_fields(record: object) -> dict[str, Any]:
    """Returns a record's fields for JSON."""
    if not is_dataclass(record) or isinstance(record, type):
        return {}
    return _fields({name: value for name, value in asdict(record).items() if name != "cause"})


def _fields(values: dict[str, Any]) -> dict[str, Any]:
    """Plain values; beside each number that can exceed 2^53 its digits as text."""
    made: dict[str, Any] = {}
    for name, value in values.items():
        made[name] = _value(value)
        if name.endswith("_ns") or name in _WIDE:
            made[f"{name}{TEXT_SUFFIX}"] = str(value)
    return made


def _value(value: object) -> object:
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, int) and not isinstance(value, bool):
        return str(value) if value > 2**53 else value
    if isinstance(value, dict):  # terms or a usage
        return _fields(value)
    if isinstance(value, tuple):
        return [_value(each) for each in value]
    return value


def text_of(fields: dict[str, Any]) -> str:
    """Returns fields for people, those that say nothing left out: none, zero, an id for none."""
    return "  ".join(
        f"{name}={value}"
        for name, value in fields.items()
        if _says_something(value) and not name.endswith(TEXT_SUFFIX)
    )


def _says_something(value: object) -> bool:
    if isinstance(value, str):
        return bool(value.strip("0"))
    return value not in (0, False, None)
