"""`tallystick channel`: commands for payment channels and their vouchers.

Vouchers are signed off-ledger. A typical session:

    tallystick channel open alice.usd shop 100 USD -k alice     payer; prints CHANNEL and a key
    tallystick channel voucher CHANNEL 12.50 USD -k alice       payer, offline; prints VOUCHER
    tallystick channel show CHANNEL -k bob                      payee, before serving requests
    tallystick channel check VOUCHER -k bob                     payee, before each request
    tallystick channel redeem VOUCHER … -k bob                  the latest voucher per channel

`open` saves a new channel key as `keys/channel-CHANNEL.key` next to the profile, where `voucher`
looks for it.
"""

import os
import re
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from tallystick.errors import InvalidArgument, OutcomeUnknown, TallystickError
from tallystick.keys.keyfile import KeyFile, new_key_file, read_key_file, write_key_file
from tallystick.off_ledger.vouchers import NO_COMMITMENT, Voucher, commitment_to
from tallystick.profile import KEYS_DIRECTORY
from tallystick.resources.channels import DEFAULT_CHALLENGE_S, Channel, Redeemed, id_in
from tallystick.texts.escaping import for_terminal
from tallystick.texts.hexadecimal import bytes_of
from tallystick.texts.text_files import read_bytes, read_stream
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.formatting import counted, format_duration, moment
from tallystick_cli.support.options import (
    MAX_SECONDS,
    AmountArgument,
    Options,
    PaymentOptions,
    receipt_data,
)
from tallystick_cli.support.output import CommandFailed, Report, Table, json_amounts, json_fields
from tallystick_cli.support.posted_records import amount_posted, fetch_effects, try_read
from tallystick_cli.support.session import (
    Owns,
    Session,
    find_signer,
    key_quota_warning,
    party_matcher,
)
from tallystick_ledger.config.text_files import decode_text
from tallystick_ledger.errors import SavedTextError
from tallystick_ledger.ids import NS_PER_S, AccountId, ChannelId, PublicKey, UnitId
from tallystick_ledger.limits import ID_BYTES, KEY_BYTES, SEED_BYTES
from tallystick_ledger.results import Cause
from tallystick_ledger.state_rows import ChannelRow

app = typer.Typer(no_args_is_help=True, help="Open payment channels, and sign and redeem vouchers.")

_Channel = Annotated[str, typer.Argument(help="Channel ID, as printed by `channel open`.")]


@app.command("open", cls=AmountCommand)
def open_(
    options: PaymentOptions,
    payer: Annotated[str, typer.Argument(help="Account that funds the deposit, by name or ID.")],
    payee: Annotated[
        str, typer.Argument(help="Account that can redeem the vouchers, by name or ID.")
    ],
    amount: AmountArgument,
    seconds: Annotated[
        float,
        typer.Option(
            min=1,
            max=MAX_SECONDS,
            help="Challenge period: seconds that the payee has to redeem after the payer closes "
            "the channel.",
        ),
    ] = DEFAULT_CHALLENGE_S,
    key_of: Annotated[
        str,
        typer.Option(
            help="ID of an open or closed channel whose key to reuse. Default: generate a new key."
        ),
    ] = "",
) -> None:
    """Open a payment channel with a deposit from the payer's account.

    Requires the payer's OWNER key. With --key-of, a SPEND key is sufficient.
    """
    with options.session(sends=True, owner=payer) as opened:
        debit, credit = opened.book.account(payer), opened.book.account(payee)
        parsed = opened.amount(amount, debit)
        unit = opened.unit_of(debit)
        # Save the key first: without it, no voucher could be signed against the deposit.
        held, unnamed = _save_key(opened.directory, _key_label(unit), key_of)
        try:
            channel = opened.client.channels.open(
                debit,
                credit,
                parsed.steps,
                held.key,
                add_key=not key_of,
                challenge_s=seconds,
                reference=options.reference,
                idempotency_key=options.idempotency_key,
            )
        except OutcomeUnknown as error:
            ledger_id = opened.client.ledger_id
            ordered = id_in(error, ledger_id, add_key=not key_of)
            unnamed.rename(_key_path(opened.directory, ordered.hex()))
            raise
        except TallystickError:
            unnamed.unlink()
            raise
        path = _key_path(opened.directory, channel.id.hex())
        unnamed.rename(path)
        report = _opening_report(opened, channel, path, [] if key_of else key_quota_warning(opened))
    options.print(report)


def _opening_report(
    opened: Session, channel: Channel, path: Path, more: Sequence[tuple[str, str]]
) -> Report:
    row = try_read(lambda: opened.client.channels.get([channel.id])[0], None)
    deposit = channel.deposit if row is None else row.deposit
    written = opened.format_for(deposit, channel.payer_account)
    sides = channel.payer_account, channel.payee_account
    payer, payee = (opened.book.account_name(each) for each in sides)
    public_key = channel.key.public_key.hex()
    return Report(
        {
            "channel": channel.id.hex(),
            "payer": channel.payer_account.hex(),
            "payee": channel.payee_account.hex(),
            "deposit": str(deposit),
            "channel_key": public_key,
            "key_file": str(path),
            "receipt": receipt_data(channel.receipt),
        },
        f"Deposited {written} of {payer} for vouchers to {payee}; their key is in {path}.",
        [("channel", channel.id.hex()), ("channel key", public_key), *more],
    )


@app.command(cls=AmountCommand)
def voucher(
    options: Options,
    channel: _Channel,
    amount: AmountArgument,
    usage: Annotated[
        Path | None,
        typer.Option(
            help="File describing the usage being paid for. Its hash is included in the voucher."
        ),
    ] = None,
    channel_key: Annotated[
        Path | None,
        typer.Option(help="The channel's key file. Default: keys/channel-CHANNEL.key"),
    ] = None,
) -> None:
    """Sign a voucher for a cumulative AMOUNT, which includes all earlier vouchers.

    Works offline, unless the channel's unit is missing from the key file and must be looked up.
    """
    channel_id = _parse_channel_id(channel)
    with options.session() as opened:
        held = read_key_file(channel_key or _key_path(opened.directory, channel_id.hex()))
        unit = _unit_from_label(held) or _channel_unit(opened, channel_id)
        parsed = opened.parse_in_unit(amount, unit, "The channel is in")
        commitment = NO_COMMITMENT if usage is None else commitment_to(_read(usage))
        signed = Voucher.sign(
            held.key, opened.client.ledger_id, channel_id, parsed.steps, commitment
        )
        written = opened.format_amount(signed.cumulative, unit)
    if not options.as_json:  # stdout carries only the voucher, so that it can be piped
        typer.echo(for_terminal(f"This voucher pays {written} in total."), err=True)
    options.report(_voucher_data(signed), signed.hex())


@app.command()
def check(
    options: Options,
    voucher: Annotated[
        str, typer.Argument(help="Voucher to verify, as printed by `channel voucher`.")
    ],
    channel_key: Annotated[
        str, typer.Option(help="Public key that must have signed it, besides the channel's.")
    ] = "",
) -> None:
    """Check that the ledger would pay a voucher in full, as its payee.

    Exits with code 1 if the voucher exceeds the deposit, or if the channel is closed or closing.
    """
    signed = Voucher.from_hex(voucher)
    if channel_key:
        signed.verify(_parse_public_key(channel_key))
    with options.session(owner=_party_matcher(signed.channel, of_payer=False)) as opened:
        row = _fetch_channel(opened, signed.channel)
        signed.verify(row.key)
        if signed.ledger_id != opened.client.ledger_id:
            raise InvalidArgument("The voucher is for another ledger.")
        total = opened.format_for(signed.cumulative, row.payee_account)
        if not row.is_open or row.closes_at_ns:
            raise CommandFailed(
                f"Channel {row.channel.hex()} is {'closing' if row.is_open else 'closed'}.",
                advice="Redeem the latest voucher now." if row.is_open else "Serve nothing more.",
            )
        if signed.cumulative > row.deposit:
            deposit = opened.format_for(row.deposit, row.payee_account)
            raise CommandFailed(
                f"The voucher is for {total}, but the channel's deposit is only {deposit}.",
                advice="Ask the payer to run `tallystick channel top-up`.",
            )
        rest = opened.format_for(max(0, signed.cumulative - row.paid), row.payee_account)
        facts = [*_terms(opened, row), *(("warning", each) for each in _warnings(opened, row))]
    options.report(
        _voucher_data(signed),
        f"The voucher pays {total} in total, of which {rest} is not redeemed yet.",
        facts,
    )


@app.command()
def redeem(
    options: Options,
    vouchers: Annotated[
        list[str],
        typer.Argument(
            help="Vouchers to redeem, from any channels. Use `-` to read them from stdin."
        ),
    ],
) -> None:
    """Redeem vouchers as the payee. Only the latest voucher of each channel counts."""
    signed = [Voucher.from_hex(text) for text in _voucher_lines(vouchers)]
    if not signed:
        raise InvalidArgument("No vouchers were provided.")
    with options.session(
        sends=True, owner=_party_matcher(signed[0].channel, of_payer=False)
    ) as opened:
        done = opened.client.channels.redeem_many(signed)
        if len(done) == 1 and (error := done[0].error) is not None:
            raise error
        received = _describe_received(opened, done)
        table = Table(("channel", "cumulative>", "result"), _redemption_rows(opened, done))
    refused = sum(not each.ok for each in done)
    options.report(
        {"redeemed": [_redeemed_data(each) for each in done], "refused": refused},
        f"Redeemed {len(done) - refused} of {counted(len(done), 'channel')}{received}.",
        table=table,
    )
    if refused:
        raise typer.Exit(3)


@app.command("top-up", cls=AmountCommand)
def top_up(options: Options, channel: _Channel, amount: AmountArgument) -> None:
    """Add AMOUNT to a channel's deposit. Requires the payer's key."""
    channel_id = _parse_channel_id(channel)
    with options.session(sends=True, owner=_party_matcher(channel_id, of_payer=True)) as opened:
        unit = _channel_unit(opened, channel_id)
        parsed = opened.parse_in_unit(amount, unit, "The channel is in")
        receipt = opened.client.channels.top_up(channel_id, parsed.steps)
        steps = amount_posted(opened.client, receipt, parsed.steps)
        written = opened.format_amount(steps, unit)
    options.signed(
        receipt,
        f"Added {written} to the deposit of {channel_id.hex()}.",
        channel=channel_id,
        amount=str(steps),
    )


@app.command()
def close(options: Options, channel: _Channel) -> None:
    """Close a payment channel and return the unspent deposit to the payer.

    If the payee closes it, this takes effect immediately. If the payer does, it takes effect after
    the challenge period.
    """
    channel_id = _parse_channel_id(channel)
    with options.session(sends=True, owner=_party_matcher(channel_id)) as opened:
        receipt = opened.client.channels.close(channel_id)
        row = try_read(lambda: opened.client.channels.get([channel_id])[0], None)
        back = "" if row is None else opened.format_for(row.rest, row.payee_account)
    if row is not None and row.is_open:
        until = moment(row.closes_at_ns)
        did = f"Closing {channel_id.hex()}: the payee can still redeem until {until}"
    else:
        did = f"Closed {channel_id.hex()}" + (f"; {back} returned" if back else "")
    options.signed(receipt, f"{did}.", channel=channel_id)


@app.command()
def show(options: Options, channel: _Channel) -> None:
    """Show a channel's key, accounts, deposit, challenge period and deadline.

    Requires the payer's or the payee's key.
    """
    channel_id = _parse_channel_id(channel)
    with options.session(owner=_party_matcher(channel_id)) as opened:
        row = _fetch_channel(opened, channel_id)
        rest, paid = (opened.format_for(steps, row.payee_account) for steps in (row.rest, row.paid))
        warnings = _warnings(opened, row)
        facts = [*_terms(opened, row), *(("warning", each) for each in warnings)]
    options.report(
        {
            "channel": channel_id.hex(),
            **json_fields(row, "payer=payer_account payee=payee_account channel_key=key"),
            **json_amounts(row, "deposit paid highest"),
            **json_fields(row, "challenge_ns closes_at_ns status"),
            "warnings": warnings,
        },
        f"{row.status.name}: it has paid {paid}; {rest} "
        + ("left." if row.is_open else "returned."),
        facts,
    )


def _fetch_channel(opened: Session, channel: ChannelId) -> ChannelRow:
    (row,) = opened.client.channels.get([channel])
    if row is None:
        raise CommandFailed(
            f"Channel {channel.hex()} not found, or not visible to this key.",
            advice="Check the ID and -k. Closed channels are eventually pruned.",
        )
    return row


def _terms(opened: Session, row: ChannelRow) -> list[tuple[str, str]]:
    terms = [
        ("channel key", row.key.hex()),
        ("payer", opened.book.account_name(row.payer_account)),
        ("payee", opened.book.account_name(row.payee_account)),
        ("deposit", opened.format_for(row.deposit, row.payee_account)),
        ("challenge period", format_duration(row.challenge_ns)),
    ]
    if row.is_open and row.closes_at_ns:
        terms.append(("redeem before", moment(row.closes_at_ns)))
    return terms


def _warnings(opened: Session, row: ChannelRow) -> list[str]:
    """Returns the reasons why a valid voucher might not be paid."""
    warnings = []
    if row.is_open and row.closes_at_ns:
        warnings.append("The payer has closed the channel. Redeem the latest voucher now.")
    elif row.is_open and row.challenge_ns < DEFAULT_CHALLENGE_S * NS_PER_S:
        warnings.append(
            f"Vouchers become worthless {format_duration(row.challenge_ns)} after the payer closes "
            f"the channel. The default is {DEFAULT_CHALLENGE_S:g} s."
        )
    if row.highest > row.paid:
        unpaid = opened.format_for(row.highest - row.paid, row.payee_account)
        advice = " Redeem it again: the deposit has grown." if row.is_open and row.rest else ""
        warnings.append(f"The last redeemed voucher exceeded the deposit by {unpaid}.{advice}")
    return warnings


def _key_path(directory: Path, channel: str) -> Path:
    return directory / KEYS_DIRECTORY / f"channel-{channel}.key"


def _save_key(directory: Path, note: str, key_of: str) -> tuple[KeyFile, Path]:
    """Saves a channel's voucher-signing key, new or reused, under a temporary file name."""
    held = new_key_file(os.urandom(SEED_BYTES), note)
    if key_of:
        earlier = _key_path(directory, _parse_channel_id(key_of).hex())
        held = KeyFile(read_key_file(earlier).key, name=note)
    path = _key_path(directory, f"new-{held.key.public_key.hex()[:16]}")
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_key_file(path, held)
    return held, path


def _key_label(unit: UnitId | None) -> str:
    """Returns a name for the channel's key that includes the unit, so that `tallystick channel
    voucher` can work offline.
    """
    return "channel" if unit is None else f"channel in unit {unit.hex()}"


def _unit_from_label(held: KeyFile) -> UnitId | None:
    found = re.fullmatch("channel in unit ([0-9a-f]{32})", held.name)
    return UnitId(bytes.fromhex(found[1])) if found else None


def _channel_unit(opened: Session, channel: ChannelId) -> UnitId:
    """Looks up the channel's unit.

    Raises:
        InvalidArgument: No local key can read the channel.
    """
    signer = try_read(lambda: find_signer(opened, _party_matcher(channel)), None)
    if signer is not None:
        (row,) = opened.client.channels.get([channel], signer=signer)
        accounts = [] if row is None else [row.payer_account, row.payee_account]
        for found in opened.client.accounts.get_many(accounts, signer=signer):
            if found is not None:
                return found.unit
    raise InvalidArgument(
        f"Cannot determine the unit of channel {channel.hex()}.",
        advice="Check -k, and that a node is reachable.",
    )


def _party_matcher(channel: ChannelId, *, of_payer: bool | None = None) -> Owns:
    """Returns a predicate that matches keys of the channel's payer or payee, or of either if
    `of_payer` is None.
    """
    return party_matcher(
        lambda opened, signer: opened.client.channels.get([channel], signer=signer)[0],
        of_payer=of_payer,
    )


def _describe_received(opened: Session, done: Sequence[Redeemed]) -> str:
    """Describes how much each account received from the redeemed vouchers."""
    paid: Counter[AccountId] = Counter()
    for effect in fetch_effects(opened.client, [each.receipt for each in done]):
        if effect.cause is Cause.VOUCHER:
            paid[effect.credit_account] += effect.amount
    parts = [
        f"{opened.book.account_name(account)} received {opened.format_for(steps, account)}"
        for account, steps in paid.items()
    ]
    return f": {', '.join(parts)}" if parts else ""


def _redemption_rows(opened: Session, done: Sequence[Redeemed]) -> list[tuple[str, str, str]]:
    ids = [each.voucher.channel for each in done]
    rows = try_read(lambda: opened.client.channels.get(ids), [None] * len(ids))
    return [
        (
            each.voucher.channel.hex(),
            _format_amount(opened, row, each.voucher.cumulative),
            each.result.code.name,
        )
        for each, row in zip(done, rows, strict=True)
    ]


def _format_amount(opened: Session, row: ChannelRow | None, steps: int) -> str:
    return (
        opened.format_amount(steps, None)
        if row is None
        else opened.format_for(steps, row.payee_account)
    )


def _parse_channel_id(text: str) -> ChannelId:
    return ChannelId(_parse_hex(text, ID_BYTES, "channel"))


def _parse_public_key(text: str) -> PublicKey:
    return PublicKey(_parse_hex(text, KEY_BYTES, "public key"))


def _parse_hex(text: str, size: int, what: str) -> bytes:
    raw = bytes_of(text)
    if len(raw) != size:
        raise InvalidArgument(
            f"Invalid {what}: {text!r}.", advice=f"Expected {2 * size} hexadecimal digits."
        )
    return raw


def _read(path: Path) -> bytes:
    try:
        return read_bytes(path)
    except OSError as error:
        raise CommandFailed(f"Failed to read {path}: {error.strerror}.") from error


def _voucher_lines(vouchers: list[str]) -> list[str]:
    if vouchers != ["-"]:
        return vouchers
    try:
        return decode_text(read_stream(typer.get_binary_stream("stdin"))).split()
    except OSError as error:
        raise InvalidArgument(f"Failed to read standard input: {error.strerror}.") from error
    except SavedTextError as error:
        raise InvalidArgument(f"Failed to read standard input: {error}.") from error


def _voucher_data(signed: Voucher) -> dict[str, str]:
    return {
        "voucher": signed.hex(),
        **json_fields(signed, "ledger=ledger_id channel"),
        "cumulative": str(signed.cumulative),
        "commitment": signed.commitment.hex(),
    }


def _redeemed_data(each: Redeemed) -> dict[str, object]:
    return {
        "channel": each.voucher.channel.hex(),
        "cumulative": str(each.voucher.cumulative),
        "code": each.result.code.name,
        "sequence": each.result.sequence,
        "receipt": receipt_data(each.receipt),
    }
