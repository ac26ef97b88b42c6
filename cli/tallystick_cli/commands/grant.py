"""The `grant`, `list` and `relation` commands, with which a sponsor pays for other principals'
usage.
"""

import shlex
import time
from collections.abc import Iterator
from dataclasses import fields
from decimal import Decimal, InvalidOperation
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from tallystick.building.draft import build
from tallystick.building.references import reference_number
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.resources.grants import GrantState
from tallystick.statements.grant_report import Gathered, GrantReport, gather
from tallystick.texts.hexadecimal import bytes_of
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.formatting import counted
from tallystick_cli.support.history_cache import (
    open_projection,
)
from tallystick_cli.support.ids import parse_id
from tallystick_cli.support.keyring import local_keys
from tallystick_cli.support.options import (
    MAX_DAYS,
    AmountArgument,
    Options,
    PaymentOptions,
)
from tallystick_cli.support.output import (
    CommandFailed,
    Report,
    Table,
    format_age,
    json_amounts,
    json_fields,
)
from tallystick_cli.support.posted_records import read_back
from tallystick_cli.support.report_period import RebuildOption
from tallystick_cli.support.session import Session
from tallystick_cli.support.sponsored_grants import sponsored_grants
from tallystick_ledger.ids import NO_ID, AccountId, GrantId, ListId, PrincipalId, grant_account
from tallystick_ledger.limits import CORRECTION_WINDOW_NS, RATIO_UNITS
from tallystick_ledger.records import ClawBack, Grant
from tallystick_ledger.state_rows import GrantStatus, ListRow
from tallystick_ledger.time_zones import DAY_NS

grant_app = typer.Typer(
    help="Set aside funds to pay a share of another principal's usage.", no_args_is_help=True
)
list_app = typer.Typer(
    help="Create lists of IDs that restrict what a grant pays for.", no_args_is_help=True
)
relation_app = typer.Typer(
    help="Declare which principals are related parties.", no_args_is_help=True
)

_DAY_S = 86_400
_Grant = Annotated[str, typer.Argument(help="Grant ID, as printed by `tallystick grant make`.")]
_Party = Annotated[str, typer.Argument(help="One of the two principals, by name or ID.")]


@grant_app.command("make", cls=AmountCommand)
def make(
    options: PaymentOptions,
    pool: Annotated[str, typer.Argument(help="Your account that funds the grant.")],
    grantee: Annotated[
        str, typer.Argument(help="Principal whose usage the grant pays for, by name or ID.")
    ],
    amount: AmountArgument,
    days: Annotated[
        float, typer.Option(min=0.001, max=MAX_DAYS, help="Number of days until the grant expires.")
    ] = 30.0,
    ratio: Annotated[
        str, typer.Option(help="Share of each hold that the grant reserves, from 0 to 1.")
    ] = "1",
    cap: Annotated[
        str,
        typer.Option(
            help="Maximum that the grant reserves per hold. Default: no cap.", metavar="AMOUNT"
        ),
    ] = "",
    priority: Annotated[
        int,
        typer.Option(
            min=0, max=65_535, help="Priority of the grant. Grants with a lower number pay first."
        ),
    ] = 0,
    providers: Annotated[
        str, typer.Option(help="Providers that it may pay: names with commas, or a list's ID.")
    ] = "",
    models: Annotated[
        str, typer.Option(help="ID of a list of the models that the grant covers.")
    ] = "",
    regions: Annotated[
        str, typer.Option(help="ID of a list of the regions that the grant covers.")
    ] = "",
    registrar: Annotated[
        str,
        typer.Option(
            help="Principal whose related-party declarations apply to the grant, by name or ID."
        ),
    ] = "",
    exclusivity: Annotated[
        str,
        typer.Option(
            help="Exclusivity key, in hex. No two active grants to a grantee can have the same key."
        ),
    ] = "",
) -> None:
    """Create a grant of AMOUNT that pays a share of another principal's charges.

    The grant pays --ratio of each charge, up to --cap and its remaining funds. With --ratio 0.4
    --cap 2, it pays 0.40 of a charge of 1, and 2 of a charge of 10. Grants never pay for overruns.
    """
    lists, share = [_list(text) for text in (models, regions)], _parse_ratio(ratio)
    with options.session(sends=True, owner=pool) as opened:
        account, party = opened.book.account(pool), opened.book.principal(grantee)
        parsed = opened.amount(amount, account)
        created = opened.client.grants.make(
            account,
            party,
            parsed.steps,
            ends_in_s=days * _DAY_S,
            ratio=share,
            cap=opened.parse_option_amount("--cap", cap, parsed, account).steps if cap else 0,
            priority=priority,
            providers=_provider_list(opened, providers),
            models=lists[0],
            regions=lists[1],
            registrar=opened.book.principal(registrar) if registrar else PrincipalId(NO_ID),
            exclusivity=parse_id("key", exclusivity) if exclusivity else NO_ID,
            reference=options.reference,
            idempotency_key=options.idempotency_key,
        )
        record = read_back(opened.client, created.receipt).record
        steps, most = parsed.steps, 0
        if isinstance(record, Grant):
            steps, most = record.amount, record.cap
        did = _set_aside(opened, account, party, (steps, most))
        note = _cap_note(opened, account, min(most, steps), int(share * RATIO_UNITS))
        listing = _list_command(opened, options.key)
    options.signed(
        created.receipt,
        f"{did}: grant {created.id.hex()}.{note}",
        [("what is left", listing)],
        grant=created.id,
        pool=account,
        amount=str(steps),
        cap=str(most),
    )


def _list_command(opened: Session, key: Path | None) -> str:
    """Returns a `grant list` command that uses the session's key. `key` is the value of `-k`."""
    used = opened.client.signer.public_key
    names = (x.name for x in local_keys(opened.directory) if x.content.key.public_key == used)
    name = str(key) if key else next(names, None)  # None: the profile's own key, outside keys/
    return f"tallystick grant list -k {shlex.quote(name)}" if name else "tallystick grant list"


def _set_aside(
    opened: Session, pool: AccountId, grantee: PrincipalId, amounts: tuple[int, int]
) -> str:
    """Describes a new grant's amount, funding account, recipient and cap per charge.

    `amounts` is the grant's amount and its per-charge cap (0 for no cap).
    """
    amount, cap = (opened.format_for(steps, pool) for steps in amounts)
    party = opened.book.principal_name(grantee)
    did = f"Set {amount} of {opened.book.account_name(pool)} aside for {party}"
    return f"{did}, at most {cap} per charge" if amounts[1] else did


def _cap_note(opened: Session, pool: AccountId, cap: int, ratio: int) -> str:
    """Returns a sentence on the largest hold of which a grant pays its full share.

    `ratio` is that share, in millionths. The result is "" if `cap` is 0, which means no cap.
    """
    if not cap:
        return ""
    hold = opened.format_for(cap * RATIO_UNITS // ratio, pool)
    return f" Holds up to {hold} get the full ratio. Under a larger hold, it pays a smaller share."


@grant_app.command("claw-back")
def claw_back(options: Options, grant: _Grant) -> None:
    """End a grant early and return its unspent funds to the account that funded it.

    Funds needed by open holds stay reserved. Requires the sponsor's or the grantee's key.
    """
    grant_id = GrantId(parse_id("grant", grant))
    with options.session(sends=True, owner=partial(_is_sponsor, grant_id)) as opened:
        receipt = opened.client.grants.claw_back(grant_id)
    options.posted(receipt, f"Ended grant {grant_id.hex()}", grant=grant_id)


def _is_sponsor(grant: GrantId, opened: Session, signer: Signer) -> bool:
    states = opened.client.grants(signer.principal, signer=signer)
    return any(each.grant == grant and each.sponsor == signer.principal for each in states)


@grant_app.command("renew")
def renew(
    options: Options,
    grant: _Grant,
    amount: Annotated[str, typer.Option(help="New total. Default: as before.")] = "",
    days: Annotated[
        float | None,
        typer.Option(min=0.001, max=MAX_DAYS, help="New lifetime. Default: as before."),
    ] = None,
) -> None:
    """Replace a grant with a full one on the same terms, and take back the old one's unspent funds.

    Requires the sponsor's OWNER key.
    """
    grant_id = GrantId(parse_id("grant", grant))
    with options.session(sends=True, owner=partial(_is_sponsor, grant_id)) as opened:
        now_ns = time.time_ns()
        old = _sponsor_grants(opened, None, [grant_id], now_ns - CORRECTION_WINDOW_NS)[0].terms
        # Only an idempotency key prevents a second renewal of an expired grant, and it is pruned.
        window_ns = opened.client.status().reference_window_ns
        if old.status is GrantStatus.CLAWED_BACK or old.expires_at_ns + window_ns <= now_ns:
            raise InvalidArgument(
                f"The grant {grant_id.hex()} was ended or renewed, or expired too long ago.",
                advice="See `tallystick grant list`, or use `tallystick grant make`.",
            )
        total = opened.amount([amount], old.pool_account).steps if amount else old.amount
        lifetime_ns = int(days * DAY_NS) if days else old.expires_at_ns - old.created_at_ns
        terms = {x.name: getattr(old, x.name) for x in fields(Grant) if hasattr(old, x.name)}
        terms |= {"amount": total, "expires_at_ns": now_ns + lifetime_ns}
        once = reference_number(f"renew {grant_id.hex()}")
        draft = opened.client.draft()
        if old.is_live(now_ns):
            draft.add(ClawBack(grant_id))
        new = draft.add_creating(build(Grant, **terms, reference=once, unique=True))
        receipt = opened.client.submit(draft.seal(atomic=True)).require_ok()
        did = _set_aside(opened, old.pool_account, old.grantee, (total, old.cap))
        note = _cap_note(opened, old.pool_account, min(old.cap, total), old.ratio)
    options.signed(receipt, f"{did}: grant {new.hex()}.{note}", grant=new, amount=str(total))


@grant_app.command("list")
def list_grants(
    options: Options,
    every: Annotated[
        bool, typer.Option("--all", help="Include expired and revoked grants.")
    ] = False,
) -> None:
    """List the active grants in which you are the sponsor or the grantee."""
    with options.session() as opened:
        now_ns = time.time_ns()
        listed = [state for state in opened.client.grants() if every or state.terms.is_live(now_ns)]
        names = {principal: name for name, principal in opened.book.principals.items()}
        table = [
            (
                state.terms.grant.hex(),
                names.get(state.sponsor, state.sponsor.hex()),
                names.get(state.terms.grantee, state.terms.grantee.hex()),
                opened.format_amount(state.terms.amount, state.account.unit),
                opened.format_amount(state.left, state.account.unit),
                opened.format_amount(state.held, state.account.unit),
                str(_share(state)),
                _status_label(state, now_ns),
            )
            for state in listed
        ]
    data = [
        {
            **json_fields(state.terms, "grant pool=pool_account"),
            "sponsor": state.sponsor.hex(),
            "grantee": state.terms.grantee.hex(),
            "amount": str(state.terms.amount),
            **json_amounts(state, "left held"),
            "ratio": str(_share(state)),
            "cap": str(state.terms.cap),
            **json_fields(state.terms, "priority status expires_at_ns"),
        }
        for state in listed
    ]
    columns = (
        "grant",
        "sponsor",
        "grantee",
        "set aside>",
        "left>",
        "held>",
        "ratio>",
        "expires in>",
    )
    options.report(
        {"grants": data},
        f"{counted(len(listed), 'grant')}.",
        table=Table(columns, table),
    )


@grant_app.command("report")
def report(
    options: Options,
    grants: Annotated[
        list[str] | None,
        typer.Argument(
            help="IDs of the grants to report on. Default: all of the sponsor's grants."
        ),
    ] = None,
    principal: Annotated[
        str,
        typer.Option(
            help="Sponsor to report on, by name or ID. Default: the signing key's principal."
        ),
    ] = "",
    account: Annotated[
        list[str] | None,
        typer.Option(
            "--account",
            "-a",
            help="Additional account to check for funds flowing back to a grantee. Repeatable.",
        ),
    ] = None,
    rebuild: RebuildOption = False,
) -> None:
    """Report which providers a sponsor's grants paid, and what those providers paid back to the
    grants' recipients.

    Requires the sponsor's key or an AUDIT key. Only AUDIT keys can see payments from providers to
    grantees. Exits with code 1 if the figures do not reconcile.
    """
    with options.session() as opened:
        sponsor = opened.book.principal(principal) if principal else None
        listed = _sponsor_grants(
            opened, sponsor, [GrantId(parse_id("grant", text)) for text in grants or ()]
        )
        further = [opened.book.account(name) for name in account or ()]
        own = [grant_account(each.terms.grant) for each in listed]
        with open_projection(opened, own + further, rebuild=rebuild) as kept:
            found = gather(opened.client, kept, listed, further)
        _print_reports(opened, found, as_json=options.as_json)
        if not found.is_right:
            raise CommandFailed(
                "The grant report does not reconcile with the ledger.",
                advice="Rebuild the local history cache with --rebuild.",
            )


def _sponsor_grants(
    opened: Session, sponsor: PrincipalId | None, wanted: list[GrantId], from_ns: int = 0
) -> list[GrantState]:
    principal = opened.client.principal if sponsor is None else sponsor
    theirs = {each.grant: each for each in sponsored_grants(opened.client, principal, from_ns)}
    for grant in wanted:
        if grant not in theirs:
            raise InvalidArgument(
                f"Grant {grant.hex()} not found for this sponsor."
                + (" It may have ended and been pruned." if from_ns else ""),
                advice="Run `tallystick grant list --all` to see the grants, or select the "
                "sponsor with --principal.",
            )
    return [theirs[grant] for grant in wanted] if wanted else list(theirs.values())


def _print_reports(opened: Session, found: Gathered, *, as_json: bool) -> None:
    unread = {account for each in found.reports for account in each.unread}
    summary = f"{counted(len(found.reports), 'grant')}: "
    summary += "they add up to the last unit" if found.is_right else "they DO NOT ADD UP"
    if unread:
        summary += f"; this key cannot see what {counted(len(unread), 'account')} passed on"
    names = {principal: name for name, principal in opened.book.principals.items()}
    Report(
        {
            "grants": [each.as_json(found.owners) for each in found.reports],
            "differing_from_ledger": [each.hex() for each in found.compared.differing],
            "is_right": found.is_right,
        },
        summary + ".",
        table=Table(
            ("grant", "what", "who", "count>", "amount>"),
            [row for each in found.reports for row in _report_rows(opened, each, names)],
        ),
    ).print(as_json=as_json)


def _report_rows(
    opened: Session, each: GrantReport, names: dict[PrincipalId, str]
) -> Iterator[tuple[str, ...]]:
    grant, unit = each.grant.terms.grant.hex(), each.grant.account.unit
    grantee = each.grant.terms.grantee

    def row(what: str, who: str, amount: int, count: int | None = None) -> tuple[str, ...]:
        counted = "" if count is None else str(count)
        return (grant, what, who, counted, opened.format_amount(amount, unit))

    yield row("set aside for", names.get(grantee, grantee.hex()), each.grant.terms.amount)
    for paid in each.paid:
        name = opened.book.account_name(paid.account)
        yield row("paid to", name, paid.charged, paid.charges)
        if paid.given_back:
            yield row("given back by", name, paid.given_back)
    if each.share_millionths is not None:
        yield (grant, "share paid", "", "", f"{Decimal(each.share_millionths) / RATIO_UNITS:.2%}")
    yield row("returned to", opened.book.account_name(each.grant.terms.pool_account), each.returned)
    yield row("on hold", "", each.columns.debits_pending)
    yield row("left", "", each.columns.balance - each.columns.debits_pending)
    for passed in each.passed:
        pair = (passed.debit_account, passed.credit_account)
        who = " -> ".join(opened.book.account_name(account) for account in pair)
        yield row(f"passed on ({passed.cause})", who, passed.amount, passed.count)


def _share(state: GrantState) -> Decimal:
    return Decimal(state.terms.ratio) / RATIO_UNITS


def _status_label(state: GrantState, now_ns: int) -> str:
    if not state.terms.is_open:
        return state.terms.status.name.lower().replace("_", " ")
    return format_age(state.terms.expires_at_ns - now_ns)


@list_app.callback()
def _lists() -> None:
    """Create lists of IDs that restrict what a grant pays for."""


@list_app.command("make")
def make_list(
    options: Options,
    ids: Annotated[
        list[str],
        typer.Argument(help="List members: IDs of registered names, or principals by name or ID."),
    ],
) -> None:
    """Create a permanent list of 1 to 256 providers, models or regions, to restrict what a grant
    pays for.
    """
    with options.session(sends=True) as opened:
        members = [opened.book.principal(text) for text in ids]
        created = opened.client.grants.make_list(members)
    options.signed(
        created.receipt,
        f"Registered list {created.id.hex()} of {len(set(members))}.",
        [("envelope", created.receipt.envelope_id.hex())],
        list=created.id,
    )


@relation_app.command("state")
def state(options: Options, first: _Party, second: _Party) -> None:
    """Declare two principals to be related parties.

    Grants that name you as their registrar do not cover charges between the two.
    """
    _submit_relation(options, first, second, related=True)


@relation_app.command("end")
def end(options: Options, first: _Party, second: _Party) -> None:
    """Declare that two principals are no longer related parties."""
    _submit_relation(options, first, second, related=False)


def _submit_relation(options: Options, first: str, second: str, *, related: bool) -> None:
    with options.session(sends=True) as opened:
        pair = [opened.book.principal(party) for party in (first, second)]
        receipt = opened.client.grants.relate(pair[0], pair[1], related=related)
    did = f"{first} and {second} are {'' if related else 'no longer '}related"
    options.posted(receipt, did, parties=[party.hex() for party in pair], related=related)


def _list(text: str) -> ListId:
    return ListId(parse_id("list", text) if text else NO_ID)


def _provider_list(opened: Session, text: str) -> ListId:
    """Returns the list with this ID, or finds or creates the signer's list of these principals."""
    if not text or len(bytes_of(text)) == len(NO_ID):
        return _list(text)
    members = {opened.book.principal(each.strip()) for each in text.split(",")}
    known = [each.list_id for each in opened.client.rows(ListRow) if {*each.ids} == members]
    return known[0] if known else opened.client.grants.make_list(members).id


def _parse_ratio(text: str) -> Decimal:
    try:
        ratio = Decimal(text)
    except InvalidOperation:
        ratio = Decimal("NaN")
    if not (ratio.is_finite() and 0 <= ratio <= 1):
        raise InvalidArgument(
            f"Invalid ratio: {text!r}. Expected a number from 0 to 1.", advice="Write 0.4 for 40 %."
        )
    return ratio
