"""A team's members and their budgets, for its leads and for the seller."""

import base64
import binascii
import csv
import io
import json
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final

from starlette.responses import Response

from tallystick import InvalidArgument
from tallystick.statements import reports
from tallystick.statements.reports import Dimension, Group, Selection
from tallystick.texts.escaping import for_csv
from tallystick.texts.text_files import decode
from tallystick.texts.timestamps import format_instant, parse_zone
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.pages.calls import check_exportable
from tallystick_console.pages.forms import added_with, customer_of, keys_to_end, stopped_keys
from tallystick_console.pages.summaries import BY_PAYER, SummaryRow, summarize, visible_charges
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import decimal, translatable
from tallystick_gateway.api_keys import ApiKey, Restrictions
from tallystick_gateway.customers import people
from tallystick_gateway.customers.acting import HEADER_PREFIX
from tallystick_gateway.customers.budgets import WINDOWS, Budget, read_budget
from tallystick_gateway.customers.idle_people import paused_members
from tallystick_gateway.customers.lookup import MAIN, Customer, Member
from tallystick_gateway.customers.member_import import (
    StaffList,
    import_staff,
    read_member,
    read_restrictions,
)
from tallystick_gateway.customers.teams import MemberState
from tallystick_gateway.limits import MAX_TEAM_MEMBERS
from tallystick_gateway.problems.errors import Rejected
from tallystick_gateway.store.logins import Role
from tallystick_gateway.store.status import read_offers

PAGES: Final = Pages[ConsoleContext]()
_ROLES: Final = (Role.CUSTOMER, Role.SELLER)


@PAGES.get("/team", *_ROLES, menu=translatable("Team"), is_for_leads=True)
def team_page(
    console: ConsoleContext,
    visit: PageRequest,
    secrets: str = "",
    imported: StaffList | None = None,
) -> Response:
    team = _team(console, visit)
    state = visit.attempt(lambda: console.run(console.customers.state(team)))
    start, size = visit.number(visit.query("start")), limits.ROWS_PER_PAGE
    console.follower.refresh()
    selection = _charges(console, visit, team)
    agreement = console.follower.agreement(selection.accounts)
    spent = visit.attempt(lambda: _spending(console, selection, team, lambda key: key.member_id))
    members = state.members if state and spent is not None else []
    found = _search(members, visit.query("search"))
    return visit.render(
        "team",
        team=team,
        state=state,
        is_read=state is not None and spent is not None,
        of_team=_query(visit, team),
        members=found[start : start + size],
        count=sum(each.member.identity != MAIN for each in members),
        most=MAX_TEAM_MEMBERS,
        following=start + size if len(found) > start + size else 0,
        period=visit.month(),
        spent=spent or {},
        default=json.loads(team.default_budget or "{}"),
        secrets=secrets,
        imported=imported,
        paused=paused_members(console.database, console.settings, account=team.account),
        has_single_sign_on=imported and people.has_single_sign_on(console.customers, team),
        target=console.ledger.ledger_id.hex() + team.principal,
        now_ns=console.database.now_ns(),
        agreement=agreement,
    )


@PAGES.get("/team.csv", *_ROLES)
def team_csv(console: ConsoleContext, visit: PageRequest) -> Response:
    """Lists the month's spending by key, including removed members'. A child key counts for its
    parent.
    """
    team = _team(console, visit)
    selection = _charges(console, visit, team)
    check_exportable(console, visit, selection)
    spent = _spending(console, selection, team, lambda key: key.family)
    keys = console.lookup.keys_of(team)
    rows: list[Iterable[object]] = [
        ("member", "name", "key", "calls", "input_tokens", "output_tokens", "amount", "unit")
    ]
    for tag, row in spent.items():
        key = keys.get(tag) or ApiKey(tag, "", "", "")
        names = map(for_csv, ("" if key.member == MAIN else key.member, key.label, key.name))
        amount = decimal(row.net, console.exponent), for_csv(console.settings.unit)
        rows.append((*names, row.charges, row.input, row.output, *amount))
    name = f"{team.name}-{visit.month().first:%Y-%m}.csv"
    headers = {"content-disposition": f'attachment; filename="{name}"'}
    return Response(f"\N{BYTE ORDER MARK}{_csv(rows)}", headers=headers, media_type="text/csv")


@PAGES.post("/team/members", *_ROLES, form_page=team_page, shows_secret=True)
def add_member(console: ConsoleContext, visit: PageRequest) -> Response:
    team, fields = _team(console, visit), {name: visit.field(name) for name in visit.form}
    member = read_member(fields, console.customers.amounts, team.zone)
    _require_usable(console, member.restrictions)
    ((_, secret),) = console.run(console.customers.add(team, [member], by=visit.who.actor))
    return team_page(console, visit, secret)


@PAGES.post("/team/import", *_ROLES, form_page=team_page, has_file=True, shows_secret=True)
def import_members(console: ConsoleContext, visit: PageRequest) -> Response:
    """The field `file` has a file's bytes in Base64, and `table` pasted text."""
    team = _team(console, visit)
    try:
        data = base64.b64decode(visit.field("file")) or visit.form.get("table", "").encode()
        text = decode(data)
    except (InvalidArgument, binascii.Error, ValueError):
        raise Rejected("Cannot read this file. Save it as CSV in UTF-8.", "file") from None
    is_small = text.count("\n") + text.count("\t") <= limits.MAX_REDISPLAYED_CELLS
    visit.form = {**visit.form, "table": text if is_small else ""}  # to correct an error
    hides_people = people.has_single_sign_on(console.customers, team)
    staff, added = console.run(
        import_staff(console.customers, team, text, visit.who.actor, hides_people=hides_people)
    )
    if len(added) == len(staff.members) == 1:
        return team_page(console, visit, added[0]["api_key"], staff)
    secrets = _csv((for_csv(key["member"]), key["api_key"]) for key in added)
    return team_page(console, visit, secrets.replace("\r", ""), staff)


@PAGES.post("/team/default", *_ROLES, form_page=team_page)
def set_default(console: ConsoleContext, visit: PageRequest) -> Response:
    team = _team(console, visit)
    console.run(console.customers.set_default_budget(team, budget_fields(console, visit)))
    return visit.redirect("/team", done="saved", **_query(visit, team))


@PAGES.post("/team/takeover", Role.CUSTOMER, form_page=team_page)
def request_takeover(console: ConsoleContext, visit: PageRequest) -> Response:
    team = _team(console, visit)
    console.run(console.customers.request_takeover(team, visit.field("code")))
    return visit.redirect("/team", done="saved")


@PAGES.get("/team/member", *_ROLES)
def member_page(
    console: ConsoleContext, visit: PageRequest, secret: str = "", added: Sequence[Member] = ()
) -> Response:
    team, key = _member(console, visit)
    state = visit.attempt(lambda: _member_state(console, visit, team, key))
    return visit.render(
        "member",
        team=team,
        key=key,
        of_team=_query(visit, team),
        budget=state and state.budget,
        is_stopped=state and state.is_stopped,
        expires=_expiry_day(team, key),
        secret=secret,
        added=added,
        stopped=stopped_keys(console, visit, team) if secret else (),
        last_login=people.last_login(console.customers, key),
        now_ns=console.database.now_ns(),
    )


@PAGES.post("/team/member", *_ROLES, form_page=member_page)
def change_member(console: ConsoleContext, visit: PageRequest) -> Response:
    team, key = _member(console, visit)
    budget = _changed_budget(console, visit, team, key) if team.is_managed else {}
    wanted = _changed_restrictions(visit, team, key)
    console.run(console.customers.change(team, key.member_id, budget, wanted, visit.who.actor))
    return visit.redirect("/team", done="saved", **_query(visit, team))


@PAGES.post("/team/member/rotate", *_ROLES, form_page=member_page, shows_secret=True)
def rotate_member(console: ConsoleContext, visit: PageRequest) -> Response:
    _, key = _member(console, visit)
    added = added_with(console, visit, key)
    secret = console.rotate(visit, key, keys_to_end(visit))
    return member_page(console, visit, secret, added)


@PAGES.post("/team/member/remove", *_ROLES, form_page=member_page)
def remove_member(console: ConsoleContext, visit: PageRequest) -> Response:
    team, key = _member(console, visit)
    console.run(console.customers.remove(team, key.member_id, by=visit.who.actor))
    return visit.redirect("/team", done="removed", **_query(visit, team))


@PAGES.post("/team/remove", *_ROLES, form_page=team_page, has_file=True)
def remove_members(console: ConsoleContext, visit: PageRequest) -> Response:
    """The form has a checkbox for each member, which is named by the member's ID. A whole
    team needs the room of a file.
    """
    team = _team(console, visit)
    keys = console.lookup.keys_of(team).values()
    chosen = visit.form.keys() & {key.member_id for key in keys if not key.revoked_at}
    if not chosen:
        raise Rejected("No member is ticked.")
    for member in sorted(chosen):
        console.run(console.customers.remove(team, member, by=visit.who.actor))
    return visit.redirect("/team", done="removed", **_query(visit, team))


@PAGES.post("/team/member/unlink", *_ROLES, form_page=member_page)
def unlink_member(console: ConsoleContext, visit: PageRequest) -> Response:
    team, key = _member(console, visit)
    people.unlink(console.customers, key, visit.who.actor)
    return visit.redirect("/team", done="saved", **_query(visit, team))


@PAGES.post("/team/member/acts-for", *_ROLES, form_page=member_page)
def set_acts_for(console: ConsoleContext, visit: PageRequest) -> Response:
    team, key = _member(console, visit)
    source = visit.field("source")
    if source == "header":
        source = HEADER_PREFIX + visit.field("header")
    if visit.is_edited("source") or visit.is_edited("header"):
        console.run(console.customers.set_acts_for(key, source, {}, visit.who.actor))
    return visit.redirect("/team", done="saved", **_query(visit, team))


def _require_usable(console: ConsoleContext, terms: Restrictions) -> None:
    """Refuses the terms of a new member with which it could make no call."""
    if 0 < terms.expires_at <= console.database.now_s():
        raise Rejected("This day has already begun. Choose a later one.", "expires")
    sold = {*console.settings.routes, *(each.model for each in read_offers(console.database))}
    for model in terms.models:
        if model not in sold:
            raise Rejected("The model %(model)s is not on sale.", "models", model=model)


def budget_fields(console: ConsoleContext, visit: PageRequest) -> Budget:
    """Returns the limits that were edited in a form. An emptied field lifts that limit."""
    edited = {name: visit.field(name) for name in WINDOWS if visit.is_edited(name)}
    return read_budget(console.customers.amounts, edited)


def _changed_budget(
    console: ConsoleContext, visit: PageRequest, team: Customer, key: ApiKey
) -> Budget:
    """Returns the budget in a form. A stopped member's fields start empty, and lift nothing."""
    budget = budget_fields(console, visit)
    if _member_state(console, visit, team, key).is_stopped:
        return {period: amount for period, amount in budget.items() if amount is not None}
    return budget


def _member_state(
    console: ConsoleContext, visit: PageRequest, team: Customer, key: ApiKey
) -> MemberState:
    for each in console.run(console.customers.state(team)).members:
        if each.member.id == key.member_id:
            return each
    raise visit.not_found()


def _team(console: ConsoleContext, visit: PageRequest) -> Customer:
    """Returns a lead's own team, or for the seller the one in the query."""
    if visit.who.role is Role.SELLER:
        return customer_of(console, visit, visit.query("customer"))
    if not visit.who.is_lead:
        raise visit.not_found()
    return customer_of(console, visit, visit.payer.account.hex())


def _member(console: ConsoleContext, visit: PageRequest) -> tuple[Customer, ApiKey]:
    """Returns the API key in the query, if its member has an identity. The main key has no such
    page: its restrictions are the seller's terms for the team.
    """
    team = _team(console, visit)
    key = console.lookup.key(team, visit.query("key"))
    if key is None or key.revoked_at or key.parent or key.identity in {"", MAIN}:
        raise visit.not_found()
    return team, key


def _search(members: list[MemberState], text: str) -> list[MemberState]:
    """Returns the members whose names contain a text, sorted by name after the main key."""

    def names(each: MemberState) -> str:
        return f"{each.member.label} {each.member.identity or each.key.name}".strip().casefold()

    found = [each for each in members if text.casefold() in names(each)]
    return sorted(found, key=lambda each: (each.member.identity != MAIN, names(each)))


def _changed_restrictions(visit: PageRequest, team: Customer, key: ApiKey) -> Restrictions:
    """Returns the fields that the visitor has edited. The form is filled in with the combined
    terms, and saving those would copy the team's terms to the member.
    """
    given = read_restrictions({x: visit.field(x) for x in ("models", "expires")}, team.zone)
    changed: dict[str, object] = {}
    if visit.is_edited("models") and given.models != key.models:
        changed["models"] = given.models
    # The form has no time of day.
    if visit.is_edited("expires") and visit.field("expires") != _expiry_day(team, key):
        changed["expires_at"] = given.expires_at
    return Restrictions.model_validate(changed)


def _expiry_day(team: Customer, key: ApiKey) -> str:
    time_ns = key.expires_at * 10**9
    return format_instant(time_ns, parse_zone(team.zone), "%Y-%m-%d") if time_ns else ""


def _query(visit: PageRequest, team: Customer) -> dict[str, str]:
    return {"customer": team.account} if visit.who.role is Role.SELLER else {}


def _charges(console: ConsoleContext, visit: PageRequest, team: Customer) -> Selection:
    return replace(visible_charges(console, visit.who, visit.month()), customers=[team.id])


def _spending(
    console: ConsoleContext, selection: Selection, team: Customer, id_of: Callable[[ApiKey], str]
) -> dict[str, SummaryRow]:
    """Returns the month's sums by an ID of their API keys. An unknown key's ID is its tag."""
    sums = console.follower.read(
        lambda x: reports.sums(x, selection, Dimension.END_USER, *BY_PAYER)
    )
    ids = {bytes.fromhex(tag): id_of(key) for tag, key in console.lookup.keys_of(team).items()}

    def id_of_group(group: Group) -> str:
        tag = group.end_user or b""
        return ids.get(tag, tag.hex())

    return summarize(console, sums).by(id_of_group)


def _csv(rows: Iterable[Iterable[object]]) -> str:
    csv.writer(text := io.StringIO()).writerows(rows)
    return text.getvalue()
