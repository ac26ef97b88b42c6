"""Applies each operation to the gateway, through one interface, and to the reference model.

An operation's subject is an API key, or that key's member or customer. The interfaces `seller`,
`lead` and `holder` are the console's forms, sent by the seller, a team's lead, or the key's holder.
"""

from collections.abc import Callable
from contextlib import suppress

import pytest
from tests.apps.gateway.model_based.arguments import (
    authorize,
    budget_flags,
    budget_form,
    budget_json,
    owner_flag,
    terms_flags,
    terms_form,
)
from tests.apps.gateway.model_based.customers import issue_key_by_mandate, issue_own_key
from tests.apps.gateway.model_based.interfaces import RefusedError
from tests.apps.gateway.model_based.reference import LATER, PAST, PERIODS, PRICES, Customer, Key
from tests.apps.gateway.model_based.sequence import Sequence

from tallystick_gateway import Restrictions

OPERATIONS: list[tuple[Callable, str]] = []


class NotApplicableError(Exception):
    """An operation is not offered for this subject through this interface."""


def operation(*interfaces: str):
    def register(function):
        OPERATIONS.extend((function, via) for via in interfaces)
        return function

    return register


def assume(condition: object) -> None:
    if not condition:
        raise NotApplicableError


def _assume_owner_key(customer: Customer, via: str) -> None:
    """Only a command can get the OWNER key of an unmanaged customer."""
    if via == "authorize":
        assume(customer.kind == "invited")
    else:
        assume(customer.is_managed or via == "command")


def _assume_member(key: Key) -> None:
    assume(key.member.kind == "member" and key.kind == "original")


def _lead_of(customer: Customer) -> Key:
    leads = [key for key in customer.keys if key.is_lead and key.can_log_in]
    assume(leads)
    return leads[-1]


def _team_form(run: Sequence, key: Key, via: str, path: str, **fields) -> str:
    path = f"/team/{path}?key={run.tag(key)}"
    if via == "lead":
        return run.shop.form(path, _lead_of(key.customer).secret, **fields)
    return run.shop.form(f"{path}&customer={run.accounts[key.customer]}", **fields)


def _terms_shown(run: Sequence, key: Key) -> dict:
    """Returns the values with which a member's form is filled in."""
    shown = run.shop.keys.get(key.name)
    return {"models": [*shown.models], "expires_at": shown.expires_at}


def _name_of(run: Sequence, secret: str) -> str:
    return run.shop.keys.payer(secret)[0]


@operation("command", "api", "seller", "lead", "authorize")
def add_member(run: Sequence, key: Key, via: str) -> Key:
    shop, customer = run.shop, key.customer
    _assume_owner_key(customer, via)
    name, amounts = run.new_name("member"), run.some_budget()
    is_lead = via in {"command", "api"} and run.random.random() < 0.5
    made_by = _lead_of(customer) if via == "lead" else None
    new_key = f"new-key {name} --customer {customer.name}"
    if via == "command":
        options = f"{budget_flags(amounts)} {owner_flag(customer)} {'--lead' if is_lead else ''}"
        secret = shop.command(f"{new_key} {options}")["api_key"]
    elif via == "api":
        body = {"name": name, "customer": customer.name, "is_lead": is_lead}
        secret = shop.api("POST /keys", **body, **budget_json(amounts))["api_key"]
    elif via == "authorize":
        options = f"--member {name} {budget_flags(amounts)}"
        shop.command(f"{authorize(customer)} {options}", customer.name)
        file = f"../{customer.name}/{name}.spend.json"
        secret = shop.command(f"{new_key} --spend-key {file}")["api_key"]
    else:
        secret = _team_form(run, key, via, "members", member=name, **budget_form(amounts))
    member = customer.add_member(name, "member", amounts, is_lead=is_lead)
    return member.add_key(_name_of(run, secret), secret, made_by=made_by)


@operation("command", "api", "lead")
def import_member_without_budget(run: Sequence, key: Key, via: str) -> None:
    shop, customer = run.shop, key.customer
    _assume_owner_key(customer, via)
    name = f"{run.new_name('person')}@example.com"
    table = f"email\n{name}\n"
    made_by = _lead_of(customer) if via == "lead" else None
    if via == "command":
        (shop.home / "members.csv").write_text(table)
        added = shop.command(f"customer import {customer.name} members.csv {owner_flag(customer)}")
        secret = added["members"][0]["api_key"]
    elif via == "api":
        added = shop.api(f"POST /customers/{customer.name}/members", csv=table)
        secret = added["data"][0]["api_key"]
    else:
        secret = _team_form(run, key, via, "import", table=table)
    customer.add_member(name, "member", {}).add_key(_name_of(run, secret), secret, made_by=made_by)


@operation("command", "python")
def add_own_key(run: Sequence, key: Key, via: str) -> None:
    assume(not key.customer.is_managed)
    issue_own_key(run, key.customer, run.new_name("own"), via)


@operation("command", "api", "python")
def add_key_by_mandate(run: Sequence, key: Key, via: str) -> None:
    assume(not key.customer.is_managed)
    issue_key_by_mandate(run, key.customer, run.new_name("mandate"), via)


@operation("command", "api")
def add_copy(run: Sequence, key: Key, via: str) -> Key:
    assume(key.kind != "child")
    name = run.new_name("copy")
    if via == "command":
        added = run.shop.command(f"new-key {name} --like {key.name}")
    else:
        added = run.shop.api("POST /keys", name=name, like=key.name)
    return key.member.add_key(name, added["api_key"], "copy", terms=dict(key.terms))


@operation("holder", "python")
def add_child(run: Sequence, key: Key, via: str) -> Key:
    assume(key.kind != "child")
    shop, label = run.shop, run.new_name("child")
    if via == "holder":
        secret = shop.form("/keys", key.secret, label=label)
    else:
        secret = shop.keys.make_child(shop.keys.get(key.name), label)
    return key.member.add_key(_name_of(run, secret), secret, "child", parent=key)


@operation("command", "api", "seller", "authorize")
def set_limit(run: Sequence, key: Key, via: str, amounts: dict | None = None) -> None:
    shop, customer = run.shop, key.customer
    _assume_owner_key(customer, via)
    assume(key.member.kind != "mandate")
    if via == "authorize":  # the gateway learns of the team's key with the first member
        assume(any(member.kind == "member" for member in customer.members))
    if amounts is None:
        room = run.some_budget(may_lift=True)
        amounts = {period: most and most + customer.spent for period, most in room.items()}
    before = customer.limit.amounts
    if via == "command":
        options = f"{budget_flags(amounts)} {owner_flag(customer)}"
        shop.command(f"customer budget {customer.name} {options}")
    elif via == "api":
        shop.api(f"PATCH /customers/{customer.name}", **budget_json(amounts))
    elif via == "authorize":
        shop.command(f"{authorize(customer)} --team {budget_flags(amounts)}", customer.name)
    else:
        shop.form(f"/customers/{run.accounts[customer]}/limit", **budget_form(before | amounts))
    customer.limit.change(amounts)
    run.start_counting(customer, customer.limit.amounts.keys() - before.keys())


@operation("command", "api", "lead")
def set_default_budget(run: Sequence, key: Key, via: str) -> None:
    customer, amounts = key.customer, run.some_budget(may_lift=True)
    if via == "command":
        run.shop.command(f"customer budget {customer.name} --default {budget_flags(amounts)}")
    elif via == "api":
        run.shop.api(f"PATCH /customers/{customer.name}", default_budget=budget_json(amounts))
    else:
        fields = budget_form(customer.default_budget.amounts | amounts)
        _team_form(run, key, via, "default", **fields)
    customer.default_budget.change(amounts)


@operation("command", "api", "lead")
def set_budget(run: Sequence, key: Key, via: str) -> None:
    member, customer = key.member, key.customer
    _assume_member(key)
    _assume_owner_key(customer, via)
    amounts = run.some_budget(may_lift=True)
    if via == "command":
        options = f"--member {member.name} {budget_flags(amounts)} {owner_flag(customer)}"
        run.shop.command(f"customer budget {customer.name} {options}")
    elif via == "api":
        run.shop.api(f"PATCH /keys/{key.name}", **budget_json(amounts))
    else:
        fields = budget_form(member.budget.amounts | amounts) | terms_form(_terms_shown(run, key))
        _team_form(run, key, via, "member", **fields)
    member.budget.change(amounts)


@operation("command")
def set_daily_limit(run: Sequence, key: Key, _: str) -> None:
    assume(key.member.kind == "own")
    amount = run.some_amount()
    run.shop.command(f"limit {key.name} {amount}USD {owner_flag(key.customer)}")
    key.member.budget.change({"daily": amount})


@operation("command", "api", "python")
def restrict(run: Sequence, key: Key, via: str, terms: dict | None = None) -> None:
    assume(key.kind != "child")
    terms = terms or run.some_terms()
    if via == "command":
        run.shop.command(f"restrict {key.name} {terms_flags(terms)}")
    elif via == "api":
        run.shop.api(f"PATCH /keys/{key.name}", **terms)
    else:
        run.shop.log.append(f"  {terms}")
        run.shop.keys.restrict(key.name, Restrictions(**terms))
    key.set_terms(terms)


@operation("command", "api")
def expire_and_extend(run: Sequence, key: Key, via: str) -> None:
    restrict(run, key, via, {"expires_at": PAST})
    run.check(key)
    restrict(run, key, via, {"expires_at": run.random.choice((LATER, 0))})


@operation("lead")
def restrict_as_lead(run: Sequence, key: Key, via: str, terms: dict | None = None) -> None:
    """The gateway may refuse terms beyond the seller's, or accept them without effect."""
    _assume_member(key)
    member, choose = key.member, run.random.choice
    terms = terms or {"models": choose((["small"], [])), "expires_at": choose((LATER, 0))}
    is_restricted = any(member.seller_terms.get(x) or key.customer.terms.get(x) for x in terms)
    fields = budget_form(member.budget.amounts) | terms_form(terms)
    shown = _terms_shown(run, key)
    try:
        _team_form(run, key, via, "member", **fields)
    except RefusedError:
        if not is_restricted:
            raise
    else:
        member.lead_terms |= {name: value for name, value in terms.items() if value != shown[name]}


@operation("command", "api", "python")
def set_discount(run: Sequence, key: Key, via: str) -> None:
    assume(key.kind != "child")
    percent = run.random.choice((10, 20))
    if via == "command":
        run.shop.command(f"discount {key.name} {percent}")
    elif via == "api":
        run.shop.api(f"PATCH /keys/{key.name}", discount=str(percent))
    else:
        run.shop.keys.set_discount(key.name, 100 * percent)
    key.set_terms({"discount": percent})


@operation("command", "api", "python", "holder", "seller")
def rotate(run: Sequence, key: Key, via: str) -> None:
    """In the console, the user unticks the box that would end the keys made with this key."""
    shop = run.shop
    if via == "command":
        secret = shop.command(f"rotate {key.name}")["api_key"]
    elif via == "api":
        secret = shop.api(f"POST /keys/{key.name}/rotate")["api_key"]
    elif via == "python":
        secret = shop.keys.rotate(key.name)
    elif via == "holder":
        secret = shop.form("/keys/rotate", key.secret, key=run.tag(key), made_keys="keep")
    else:
        _assume_member(key)
        secret = _team_form(run, key, via, "member/rotate", made_keys="keep")
    key.replace_secret(secret, by=key if via == "holder" else None)
    if via not in {"holder", "seller"}:
        key.revoke_children()


@operation("command", "api", "seller", "holder")
def replace_main_key(run: Sequence, key: Key, via: str) -> None:
    """By default, the console also ends the keys that the old key has made."""
    assume(key.member.kind == "main" and key.kind == "original")
    shop, customer = run.shop, key.customer
    if via == "command":
        secret = shop.command(f"customer replace-key {customer.name}")["api_key"]
    elif via == "api":
        secret = shop.api(f"POST /customers/{customer.name}/replace-key")["api_key"]
    elif via == "seller":
        secret = shop.form(f"/customers/{run.accounts[customer]}/key")
    else:
        secret = shop.form("/keys/rotate", key.secret, key=run.tag(key))
    key.replace_secret(secret)
    key.revoke_children()
    if via in {"seller", "holder"}:
        key.revoke_keys_made()


@operation("command", "api", "python", "holder")
def revoke(run: Sequence, key: Key, via: str) -> None:
    """Spares a customer's first key, so that the sequence can go on."""
    assume(key is not key.customer.keys[0])
    _revoke(run, key, via)


def _revoke(run: Sequence, key: Key, via: str) -> None:
    if via == "holder":
        run.shop.form("/keys/revoke", key.secret, key=run.tag(key))
    elif via == "python":
        run.shop.keys.revoke(key.name)
    elif via == "api":
        run.shop.api(f"DELETE /keys/{key.name}")
    else:
        run.shop.command(f"revoke {key.name}")
    key.revoke()


@operation("command", "api")
def revoke_twice(run: Sequence, key: Key, via: str) -> None:
    revoke(run, key, via)
    revoke(run, key, via)


@operation("command", "api")
def revoke_and_create_again(run: Sequence, key: Key, via: str) -> None:
    """The member keeps its budget, its spending and its terms."""
    customer = key.customer
    assume(key.kind == "original")
    _assume_owner_key(customer, via)
    _revoke(run, key, via)
    run.check(key)
    if via == "command":
        options = f"--customer {customer.name} {owner_flag(customer)}"
        added = run.shop.command(f"new-key {key.name} {options} {'--lead' if key.is_lead else ''}")
    else:
        body = {"name": key.name, "customer": customer.name, "is_lead": key.is_lead}
        added = run.shop.api("POST /keys", **body)
    key.replace_secret(added["api_key"])


@operation("command", "seller", "lead")
def remove_member(run: Sequence, key: Key, via: str) -> None:
    _assume_member(key)
    if via == "command":
        run.shop.command(f"customer remove {key.customer.name} --member {key.member.name}")
    else:
        _team_form(run, key, via, "member/remove")
    key.member.remove()


@operation("api", "seller")
def remove_and_add_again(run: Sequence, key: Key, via: str) -> None:
    """Neither an import's missing columns nor a form's empty fields lift anything."""
    member, customer = key.member, key.customer
    _assume_owner_key(customer, via)
    remove_member(run, key, "seller")
    if via == "api":
        table = f"member\n{member.name}\n"
        added = run.shop.api(f"POST /customers/{customer.name}/members", csv=table)
        secret = added["data"][0]["api_key"]
    else:
        secret = _team_form(run, key, via, "members", member=member.name)
    key.replace_secret(secret)
    key.name = _name_of(run, secret)
    member.is_lead = False


@operation("command", "api", "seller")
def pause_and_resume(run: Sequence, key: Key, via: str) -> None:
    customer = key.customer
    for action in ("pause", "resume"):
        if via == "command":
            run.shop.command(f"customer {action} {customer.name}")
        elif via == "api":
            run.shop.api(f"POST /customers/{customer.name}/{action}")
        else:
            run.shop.form(f"/customers/{run.accounts[customer]}/pause", **{action: "1"})
        customer.is_paused = action == "pause"
        if customer.is_paused:
            run.check(key)


@operation("command", "api")
def call_through_a_front_end(run: Sequence, key: Key, via: str) -> None:
    shop, customer = run.shop, key.customer
    _assume_member(key)
    name, no_budget = run.new_name("chat"), dict.fromkeys(PERIODS)
    options = f"--customer {customer.name} {budget_flags(no_budget)} {owner_flag(customer)}"
    secret = shop.command(f"new-key {name} {options}")["api_key"]
    front_end = customer.add_member(name, "member", no_budget).add_key(name, secret)
    if via == "command":
        shop.command(f"restrict {name} --acts-for user")
    else:
        shop.api(f"PATCH /keys/{name}", acts_for="user")
    restrict(run, front_end, via)
    for model in PRICES:
        run.check_calls(front_end.acting_for(key.member), model, user=key.member.name)
    remove_member(run, front_end, "seller")


@operation("api")
def send_invalid_requests(run: Sequence, key: Key, _: str) -> None:
    """Each has a valid part, which must not apply either."""
    name = key.customer.name
    for request, body in (
        (f"PATCH /keys/{key.name}", {"models": ["other"], "monthly_limit": "much"}),
        (f"PATCH /keys/{key.name}", {"total_limit": "1", "discount": "120"}),
        (f"PATCH /customers/{name}", {"total_limit": "1", "display_name": "x" * 999}),
        ("POST /keys", {"name": key.name, "customer": name, "total_limit": "1"}),
    ):
        with pytest.raises(RefusedError):
            run.shop.api(request, **body)


@operation("lead", "holder")
def manage_without_permission(run: Sequence, key: Key, via: str) -> None:
    """Neither another team's lead nor a teammate who is not a lead can manage a member."""
    _assume_member(key)
    if via == "lead":
        others = [x for x in run.keys if x.is_lead and x.customer is not key.customer]
    else:
        others = [x for x in key.customer.keys if not x.is_lead and x.member is not key.member]
    others = [each for each in others if each.can_log_in]
    assume(others)
    tag, login = run.tag(key), run.random.choice(others).secret
    query = f"key={tag}&customer={run.accounts[key.customer]}"
    for path in ("member", "member/rotate", "member/remove"):
        with pytest.raises(RefusedError, match="404"):
            run.shop.form(f"/team/{path}?{query}", login, total="1")
    for path in ("rotate", "revoke"):
        with pytest.raises(RefusedError, match="404"):
            run.shop.form(f"/keys/{path}?{query}", login, key=tag)


def take_over(run: Sequence, key: Key, via: str) -> None:
    shop, customer = run.shop, key.customer
    assume(customer.is_managed)
    target = shop.client.ledger_id.hex() + shop.keys.get(key.name).principal
    code = shop.command(f"takeover-code {target} --out keys/{customer.name}.key")["code"]
    if via == "command":
        shop.command(f"customer approve-takeover {customer.name} {code}")
    elif via == "api":
        shop.api(f"POST /customers/{customer.name}/takeover", code=code)
    else:
        shop.form(f"/customers/{run.accounts[customer]}/takeover", code=code)
    customer.is_managed = False
    set_limit(run, key, "command")


def close(run: Sequence, key: Key, via: str) -> None:
    customer = key.customer
    if via == "command":
        run.shop.command(f"customer close {customer.name}")
    elif via == "api":
        run.shop.api(f"POST /customers/{customer.name}/close")
    else:
        run.shop.form(f"/customers/{run.accounts[customer]}/close", name=customer.name)
    customer.close()


def apply_to_some_key(run: Sequence, apply: Callable, via: str) -> bool:
    """Applies an operation and checks the result. Returns False if no key is a valid subject."""
    keys = [key for key in run.keys if not key.is_revoked]
    for key in run.random.sample(keys, len(keys)):
        run.shop.log.append(f"{apply.__name__} via {via}: {key.name}")
        with suppress(NotApplicableError):
            apply(run, key, via)
            run.check(key)
            return True
        run.shop.log.pop()
    return False
