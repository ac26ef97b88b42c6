"""The `receipt` and `verify` commands for signed receipts."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from tallystick.errors import ConnectionFailed, InvalidArgument
from tallystick.texts.escaping import for_shell, for_terminal
from tallystick.texts.members_files import GET_ONE
from tallystick.texts.proof_files import parse_sent
from tallystick.texts.text_files import read_bytes, read_text, write_text
from tallystick.texts.timestamps import format_instant
from tallystick_cli.commands.receipt.comparison import compare_receipts
from tallystick_cli.commands.receipt.labels import ProvedLabels, proved_labels
from tallystick_cli.commands.receipt.trusted_ledgers import TrustedLedgers
from tallystick_cli.commands.receipt.usage import NamedUsage, describe_with_prices, named_usage
from tallystick_cli.support.membership_file_matching import files_for_ledger, origin_in_restored
from tallystick_cli.support.options import JsonOption, Options, ProfileOption
from tallystick_cli.support.output import CommandFailed, Report, json_amounts, json_fields
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.record_descriptions import (
    Names,
    effect_phrase,
    is_estimate,
    mark_rejected,
    record_accounts,
    record_phrase,
    with_call_total,
)
from tallystick_cli.support.record_fields import effect_json, record_json
from tallystick_ledger.codes import Code
from tallystick_ledger.errors import LedgerError, ProofError, SavedTextError, UnknownNodesError
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.members_file import History
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.limits import MAX_U64
from tallystick_ledger.proofs.checkpoints import Checkpoint, Endorsement
from tallystick_ledger.proofs.cross_ledger import Half, check_crossing
from tallystick_ledger.proofs.labels import Bundle
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import Capture, Destination, Kind, Raw, Record, decode
from tallystick_ledger.results import Cause

app = typer.Typer(help="Save a signed receipt that anyone can verify.")
verify_app = typer.Typer(help="Verify a signed receipt offline.")

_PAIR: Final = 2  # the receipts of a cross-ledger payment
_QuorumOption = Annotated[
    int | None,
    typer.Option(min=1, help="Number of node signatures required. Default: all."),
]
_RestoredOption = Annotated[
    list[Path] | None,
    typer.Option(
        help="File with the operators' decisions to restore the ledger from a backup: from a "
        "gateway's /v1/log/restores or `tallystick checkpoint`, or RESTORED in a node's directory."
    ),
]
_ConsistencyOption = Annotated[
    list[Path] | None,
    typer.Option(help="Consistency proofs from a gateway's /v1/log/consistency. Repeatable."),
]


@app.command()
def receipt(
    options: Options,
    account: Annotated[
        str, typer.Argument(help="An account involved in the record, by name or ID.")
    ],
    sequence: Annotated[
        int, typer.Argument(min=1, max=MAX_U64, help="Sequence number of the record.")
    ],
    out: Annotated[
        Path | None,
        typer.Option("--out", "-o", help="Receipt file to write. Default: SEQUENCE.tlog-proof"),
    ] = None,
    quorum: _QuorumOption = None,
) -> None:
    """Save a signed receipt that proves a record is in the ledger.

    Anyone with the ledger's genesis file can check it offline with `tallystick verify`.
    """
    with options.session(owner=account) as opened:
        account_id = opened.book.account(account)
        found = opened.client.proofs.receipt(account_id, sequence, quorum=quorum)
        names = Names.of(opened, have_ids=True)
        phrase = None if found is None else _describe_record(found, names)
        history = opened.client.node_history
        usage, warning = None, ""
        if found is not None:
            try:
                found = opened.client.proofs.labeled(found, account_id, quorum=quorum)
            except ConnectionFailed as error:
                warning = f"{error.details} {error.advice} The receipt is valid without them."
            proved = proved_labels(found, history, quorum)
            if usage := named_usage(found, proved.labels if proved else None):
                priced = partial(describe_with_prices, opened, account_id, found)
                usage = replace(usage, text=try_read(priced, usage.text))
    if found is None or phrase is None:
        raise CommandFailed(
            f"Record {sequence} not found in the history of {account}, or not visible to this key.",
            advice=f"To list the account's records: tallystick history {for_shell(account)}",
        )
    path = out or Path(f"{sequence}.tlog-proof")
    try:
        write_text(path, found.encode())
    except OSError as error:
        raise CommandFailed(f"Failed to write {path}: {error.strerror}.") from error
    endorsement = history.verify(found)
    if warning:
        typer.echo(for_terminal(warning), err=True)
    phrase += [] if usage is None else [("usage", usage.text)]
    options.print(
        _build_report(found, phrase, endorsement, f"Written to {path}.", {"file": str(path)}, usage)
    )


@verify_app.command()
def verify(
    file: Annotated[Path, typer.Argument(help="Receipt file written by `tallystick receipt`.")],
    other: Annotated[
        list[Path] | None,
        typer.Argument(help="Receipts to compare with it, or a cross-ledger payment's other half."),
    ] = None,
    genesis: Annotated[
        list[Path] | None,
        typer.Option(
            help="Genesis file of a trusted ledger. Repeat it for two ledgers. Default: those of "
            "the profile and of the payees in the address book."
        ),
    ] = None,
    quorum: _QuorumOption = None,
    members: Annotated[
        list[Path] | None,
        typer.Option(
            help="Members file from `tallystick members save`, one per ledger. Default: the "
            "membership known to the profile and the address book."
        ),
    ] = None,
    restored: _RestoredOption = None,
    consistency: _ConsistencyOption = None,
    profile: ProfileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Verify signed receipts offline, and compare those of one ledger.

    Only the genesis file is needed. The nodes sign the unit and the names of the model and meters.
    Account names come from your address book. Exits with code 1 if a receipt is invalid, if the
    files prove a fork, or if two receipts do not form one payment although two ledgers are known.
    Exits with code 3 if a receipt is valid, but the ledger refused its record.
    """
    trusted = TrustedLedgers(genesis or (), profile)
    files = [file, *(other or ())]
    read = [_read(each) for each in files]
    ledgers = trusted.match_geneses(
        [(each, origin) for each, (_, origin) in zip(files, read, strict=True)]
    )
    among, checked, restorations = [*ledgers, *trusted.given], [], list[Restoration]()
    for path, (found, _), ledger in zip(files, read, ledgers, strict=True):
        history = trusted.history(ledger, among, members)
        endorsement, proved, history = _verify_signatures(path, found, history, quorum)
        for decisions in files_for_ledger(ledger, among, restored, origin_in_restored):
            restorations += _require_not_discarded(found, decisions, history)
        names, usage = trusted.names(ledger), named_usage(found, proved.labels if proved else None)
        if proved is not None:
            names = names.with_labels(proved.labels)
        name = trusted.name(ledger)
        checked.append(
            _VerifiedReceipt(path, found, endorsement, history, name, names, usage, proved)
        )
        if other and (destination := checked[-1].destination):
            trusted.require_one(destination)
    if len({origin for _, origin in read}) > 1:
        report = _verify_receipt_pair(*_require_pair(checked, consistency))
    elif other or consistency:
        report = _comparison_report(checked, consistency or (), restorations, quorum)
        if _expects_payment(checked, trusted, has_proofs=bool(consistency)):
            report = _verify_receipt_pair(*checked)  # fails, and names the missing half
    else:
        report = _single_receipt_report(*checked)
    report.print(as_json=as_json)
    if any(each.refusal for each in checked):
        raise typer.Exit(3)


@dataclass(frozen=True, slots=True)
class _VerifiedReceipt:
    """A verified receipt with the context needed to display it.

    `ledger_name` is set only for a remote ledger in the address book.
    """

    file: Path
    receipt: SignedReceipt
    endorsement: Endorsement
    history: History
    ledger_name: str
    names: Names
    usage: NamedUsage | None
    proved: ProvedLabels | None

    @property
    def destination(self) -> Destination | None:
        """The destination if the record captures a cross-ledger hold, or else None."""
        with suppress(LedgerError):
            if isinstance(record := decode(self.receipt.record), Capture):
                return record.destination
        return None

    @property
    def refusal(self) -> str:
        """A sentence for the last line if the ledger refused the record, or else ""."""
        if self.receipt.outcome.is_ok:
            return ""
        sequence, code = self.receipt.sequence, self.receipt.outcome.code.name
        return f"The ledger refused record {sequence} ({code}), so it paid nothing."

    def report(self, summary: str, more: dict[str, Any]) -> Report:
        phrase = _describe_record(self.receipt, self.names)
        if self.proved is not None:
            phrase += self.proved.facts(self.receipt)
        elif self.usage is not None:
            phrase += [("usage", self.usage.text), ("", "the unit and names are not proved")]
        more = {"verified": True, "labels": self.proved and self.proved.data} | more
        return _build_report(self.receipt, phrase, self.endorsement, summary, more, self.usage)

    def facts(self, label: str, half: Half) -> list[tuple[str, str]]:
        names, sides = self.names, (half.debit_account, half.credit_account)
        amount = names.money(half.amount, names.unit_of(*sides))
        origin, endorsed = self.endorsement.checkpoint.origin, self.endorsement
        signed = f"cosigned by {len(endorsed.cosigners)} of {endorsed.node_count} nodes"
        return [
            (label, f"{amount} from {names.account(sides[0])} to {names.account(sides[1])}"),
            ("  record", f"{half.sequence}, at {format_instant(half.timestamp_ns)} UTC, {signed}"),
            ("  ledger", f"{self.ledger_name}  {origin}".lstrip()),
        ]


def _verify_signatures(
    file: Path, read: SignedReceipt, history: History, quorum: int | None
) -> tuple[Endorsement, ProvedLabels | None, History]:
    """Returns the signers, the labels, and the membership history with the receipt's changes."""
    endorsement = None
    try:
        if bundle := Bundle.of(read):
            history = bundle.history(history)
        signed = history.verify(read)
        proved, endorsement = proved_labels(read, history, quorum), signed
        endorsement.require_quorum(quorum)
    except UnknownNodesError as error:
        raise CommandFailed(f"Cannot verify {file}: {error}.", advice=GET_ONE) from error
    except ProofError as error:
        if endorsement is not None and 2 * len(endorsement.cosigners) > endorsement.node_count:
            raise CommandFailed(
                f"{file} is signed by a majority of the nodes, but not by enough: {error}.",
                advice=f"To accept a majority, add --quorum {len(endorsement.cosigners)}. For all "
                f"signatures, run `tallystick receipt ACCOUNT {read.sequence}` when all nodes are "
                "running.",
            ) from error
        raise CommandFailed(
            f"{file} failed verification: {error}.", advice="Do not trust its contents."
        ) from error
    return endorsement, proved, history


def _single_receipt_report(checked: _VerifiedReceipt) -> Report:
    if checked.refusal:
        return checked.report(f"The receipt is valid. {checked.refusal}", {})
    summary = f"Verified, on ledger {checked.ledger_name}." if checked.ledger_name else "Verified."
    destination = checked.destination
    if destination is None:
        return checked.report(summary, {})
    cited = Capture.decode(checked.receipt.record).delivered
    summary += (
        " The other half is not shown: to prove that the payee was paid, add the receipt of "
        f"record {cited} of ledger {destination.ledger.hex()}…"
    )
    return checked.report(summary, {"end_to_end": False})


def _comparison_report(
    checked: Sequence[_VerifiedReceipt],
    proof_files: Sequence[Path],
    restorations: Sequence[Restoration],
    quorum: int | None,
) -> Report:
    """Compares receipts of one ledger. Raises `CommandFailed` if they prove a fork."""
    history = max((each.history for each in checked), key=lambda each: len(each.steps))
    receipts = [(each.file, each.receipt) for each in checked]
    compared = compare_receipts(receipts, proof_files, history, restorations, quorum)
    reports = [each.report("", {}) for each in checked]
    data = {
        "verified": True,
        "end_to_end": False,
        "comparison": compared.result,
        "receipts": [each.data for each in reports],
    }
    facts = [
        fact
        for each, report in zip(checked, reports, strict=True)
        for fact in (("file", str(each.file)), *report.facts)
    ]
    refusals = dict.fromkeys(each.refusal for each in checked if each.refusal)
    return Report(data, " ".join(["Each receipt is valid.", compared.summary, *refusals]), facts)


def _expects_payment(
    checked: Sequence[_VerifiedReceipt], trusted: TrustedLedgers, *, has_proofs: bool
) -> bool:
    """Whether the caller may read exit code 0 as "paid end to end", for receipts of one ledger."""
    if len(checked) != _PAIR:
        return False
    if len(trusted.given) > 1 or any(each.destination for each in checked):
        return True
    if trusted.given or has_proofs:
        return False
    return trusted.knows_other_than(checked[0].history.genesis)


def _require_pair(
    checked: Sequence[_VerifiedReceipt], proof_files: Sequence[Path] | None
) -> Sequence[_VerifiedReceipt]:
    if len(checked) != _PAIR or proof_files:
        raise InvalidArgument(
            "These receipts are from several ledgers, so they cannot be compared.",
            advice="Pass receipts of one ledger, or only the two of a cross-ledger payment.",
        )
    return checked


def _verify_receipt_pair(one: _VerifiedReceipt, other: _VerifiedReceipt) -> Report:
    """Verifies that two receipts form one cross-ledger payment and builds the report.

    Raises:
        CommandFailed: The receipts do not form one payment.
    """
    capture, transfer = (one, other) if one.destination else (other, one)
    both = f"{one.file} and {other.file} are valid, but are not for the same payment"
    if capture.destination is None:
        raise CommandFailed(
            f"{both}: neither is the capture of a cross-ledger hold.",
            advice="Verify each receipt separately. To compare receipts of one ledger, pass only "
            "that ledger's genesis file with --genesis.",
        )
    try:
        crossing = check_crossing(capture.receipt, transfer.receipt)
    except ProofError as error:
        raise CommandFailed(
            f"{both}: {error}.", advice="They do not prove that the payee was paid."
        ) from error
    data = {
        "verified": True,
        "end_to_end": True,
        **json_fields(crossing, "hold payer payee"),
        **json_amounts(crossing, "price amount"),
        "capture": capture.report("", {}).data,
        "transfer": transfer.report("", {}).data,
    }
    facts = [
        *capture.facts("charged", crossing.charged),
        *transfer.facts("delivered", crossing.delivered),
        ("payer", crossing.payer.hex()),
        ("payee", crossing.payee.hex()),
        ("hold", crossing.hold.hex()),
    ]
    return Report(data, "Verified: paid once, end to end.", facts)


def _require_not_discarded(
    receipt: SignedReceipt, file: Path, history: History
) -> Sequence[Restoration]:
    """Returns the restore decisions in a file.

    Raises:
        CommandFailed: A restore discarded the receipt's record.
        InvalidArgument: The file contains no valid restore decision.
    """
    try:
        notes = restore.parse_all(read_text(file, error_type=InvalidArgument))
        restorations = restore.check_all(notes, history.genesis, history)
    except UnknownNodesError as error:
        raise CommandFailed(f"Cannot verify {file}: {error}.", advice=GET_ONE) from error
    except ProofError as error:
        raise InvalidArgument(f"{file} is not a valid restore decision: {error}.") from error
    at_s = receipt.timestamp_ns // 1_000_000_000
    found = restore.explains(restorations, receipt.leaf_index + 1, at_s)
    if found is not None:
        raise CommandFailed(
            f"The receipt's signatures are valid, but record {receipt.sequence:,} is no longer in "
            "the ledger: the operators restored a backup that ends with record "
            f"{found.last_sequence:,}.",
            advice="Ask the sender to submit it again, citing this receipt.",
        )
    return restorations


def _read(file: Path) -> tuple[SignedReceipt, str]:
    """Parses a receipt file, and returns the receipt and the origin string that identifies its
    ledger.

    Does not verify the receipt.

    Raises:
        InvalidArgument: The file cannot be read.
        CommandFailed: The file is not a complete receipt.
    """
    try:
        read = parse_sent(read_bytes(file), SignedReceipt.parse)
        origin = Checkpoint.parse(read.checkpoint.text).origin
    except OSError as error:
        raise InvalidArgument(f"Failed to read {file}: {error.strerror}.") from error
    except (ProofError, SavedTextError) as error:
        raise CommandFailed(
            f"Cannot verify {file}: it is not a complete receipt: {error}.",
            advice="Ask for the original file from `tallystick receipt`, sent as an attachment.",
        ) from error
    return read, origin


def _describe_record(receipt: SignedReceipt, names: Names) -> list[tuple[str, str]]:
    effects = receipt.decoded_effects()
    sides = [side for each in effects for side in (each.debit_account, each.credit_account)]
    try:
        record: Record | Raw = decode(receipt.record)
    except LedgerError as error:
        return [("", f"unreadable: {error}")]
    accounts = zip(("from", "to"), record_accounts(record) or sides, strict=False)
    is_exchange = any(each.cause is Cause.EXCHANGE for each in effects)  # those have another unit
    phrase = record_phrase(record, names, *([] if is_exchange else sides))
    code = receipt.outcome.code
    is_ok = code is Code.OK
    phrase = with_call_total(phrase, record, effects) if is_ok else mark_rejected(phrase, code)
    return [
        ("", str(phrase)),
        *(("effect", str(effect_phrase(each, names))) for each in effects),
        *((word, f"{each.hex()}  {names.called(each)}".rstrip()) for word, each in accounts),
    ]


def _build_report(
    receipt: SignedReceipt,
    phrase: list[tuple[str, str]],
    endorsement: Endorsement,
    summary: str,
    more: dict[str, Any],
    usage: NamedUsage | None,
) -> Report:
    outcome, effects = receipt.outcome.code, receipt.decoded_effects()
    kind, fields = _record(receipt.record)
    signer, tree = receipt.header.signer.hex(), endorsement.checkpoint
    signed = f"{len(endorsement.cosigners)} of {endorsement.node_count} nodes"
    facts = [
        ("record", f"{receipt.sequence}  {kind}  {outcome.name}"),
        *phrase,
        ("time", f"{format_instant(receipt.timestamp_ns)} UTC (log time)"),
        ("signer", signer),
        ("ledger", tree.origin),
        ("log", f"{tree.size} envelopes, cosigned by {signed}"),
    ]
    data = {
        **more,
        "sequence": receipt.sequence,
        "timestamp_ns": receipt.timestamp_ns,
        "kind": kind,
        "code": outcome.name,
        "fields": fields,
        "estimated": is_estimate(try_read(lambda: decode(receipt.record), None)),
        "usage": None if usage is None else usage.data,
        "effects": [effect_json(each) for each in effects],
        "envelope_id": receipt.header.envelope_id.hex(),
        "signer": signer,
        "origin": tree.origin,
        "tree_size": tree.size,
        "tree_root": tree.root.hex(),
        "cosigners": sorted(endorsement.cosigners),
        "nodes": endorsement.node_count,
    }
    return Report(data, summary, facts)


def _record(data: bytes) -> tuple[str, dict[str, Any]]:
    number = int.from_bytes(data[:2], "little")
    kind = Kind(number).name if number in set(Kind) else f"{number:#06x}"
    try:
        return kind, record_json(decode(data))
    except LedgerError as error:
        return kind, {"unreadable": str(error)}
