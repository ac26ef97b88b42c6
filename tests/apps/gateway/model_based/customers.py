"""Adds each released kind of customer, to the gateway and to the reference model."""

import shutil

from tests.apps.gateway.model_based.arguments import (
    authorize,
    budget_flags,
    budget_form,
    budget_json,
    terms_flags,
)
from tests.apps.gateway.model_based.interfaces import USD
from tests.apps.gateway.model_based.reference import Customer, Key
from tests.apps.gateway.model_based.sequence import Sequence

from tallystick import KeyFile, SigningKey, write_key_file
from tallystick.environment import MACHINE
from tallystick_gateway import Restrictions, issue_api_key, issue_mandated_key

# The interfaces that can add each kind.
KINDS = {
    "managed": ("command", "api", "seller"),
    "unmanaged": ("command", "api"),
    "daily": ("command", "api"),
    "invited": ("command",),
    "own": ("command", "python"),
    "mandate": ("command", "api", "python"),
}


def add_customer(run: Sequence, kind: str, via: str) -> Key:
    """Returns the new customer's first API key."""
    customer = Customer(run.new_name(kind), kind, is_managed=kind == "managed")
    if kind == "invited":
        return _invite(run, customer)
    if kind in {"own", "mandate"}:
        _open_account(run, customer)
        issue = issue_own_key if kind == "own" else issue_key_by_mandate
        return issue(run, customer, customer.name, via)
    if kind == "daily":
        amounts = {"daily": run.some_amount()}
        member = customer.add_member(customer.name, "own", amounts)
    else:
        amounts = {"monthly": 5 * run.some_amount()}
        customer.limit.change(amounts)
        member = customer.add_member(customer.name, "main", {}, is_lead=True)
    secret = _register(run, customer, amounts, via)
    run.admit(customer, run.shop.keys.get(customer.name).account)
    return member.add_key(customer.name, secret)


def issue_own_key(run: Sequence, customer: Customer, name: str, via: str) -> Key:
    shop, account = run.shop, run.accounts[customer]
    daily, terms = run.some_amount(), run.some_terms()
    if via == "command":
        options = f"--account {account} --daily {daily}USD {terms_flags(terms)}"
        secret = shop.command(f"new-key {name} {options} -k {customer.name}")["api_key"]
    else:
        secret = issue_api_key(
            shop.client,
            shop.directory,
            name,
            account,
            owner=run.owner(customer),
            daily_limit=int(daily * USD),
            restrictions=Restrictions(**terms),
        )
    member = customer.add_member(name, "own", {"daily": daily})
    return member.add_key(name, secret, terms=terms)


def issue_key_by_mandate(run: Sequence, customer: Customer, name: str, via: str) -> Key:
    shop, owner, cap = run.shop, run.owner(customer), run.some_amount()
    mandate = shop.client.mandates.give(
        run.accounts[customer],
        shop.seller.principal,
        int(cap * USD),
        expires_in_s=86_400,
        signer=owner,
    ).id
    principal = owner.principal
    if via == "command":
        options = f"--mandate {mandate.hex()} --customer {principal.hex()} -k shop"
        secret = shop.command(f"new-key {name} {options}")["api_key"]
    elif via == "api":
        body = {"name": name, "mandates": [mandate.hex()], "customer": principal.hex()}
        secret = shop.api("POST /keys", **body)["api_key"]
    else:
        secret = issue_mandated_key(
            shop.client, shop.directory, name, mandate, customer=principal, provider=shop.seller
        )
    return customer.add_member(name, "mandate", {"total": cap}).add_key(name, secret)


def _register(run: Sequence, customer: Customer, amounts: dict, via: str) -> str:
    shop, name = run.shop, customer.name
    key_file = shop.home / f"keys/{name}.key"
    if via == "seller":
        return shop.form("/customers", name=name, **budget_form(amounts))
    if via == "command":
        custody = "--managed" if customer.is_managed else f"--out keys/{key_file.name}"
        return shop.command(f"add-customer {name} {custody} {budget_flags(amounts)}")["api_key"]
    body = {"name": name, "managed": customer.is_managed} | budget_json(amounts)
    added = shop.api("POST /customers", **body)
    if not customer.is_managed:
        key_file.touch(0o600)
        key_file.write_text(added["owner_key_file"])
    return added["api_key"]


def _invite(run: Sequence, customer: Customer) -> Key:
    shop, name, amounts = run.shop, customer.name, {"daily": run.some_amount()}
    shop.command(f"invite {name}")
    shop.command(f"{authorize(customer)} {budget_flags(amounts)}", name)
    added = shop.command(f"add-customer {name} --spend-key ../{name}/{name}.spend.json")
    shutil.copy(shop.home.parent / name / f"keys/{name}.key", shop.home / "keys")
    run.admit(customer, added["account"])
    return customer.add_member(name, "own", amounts).add_key(name, added["api_key"])


def _open_account(run: Sequence, customer: Customer) -> None:
    client, key = run.shop.client, SigningKey(MACHINE.random_bytes(32))
    file = KeyFile(key, client.principals.register(key).id)
    write_key_file(run.shop.home / f"keys/{customer.name}.key", file)
    run.admit(customer, client.accounts.open("USD", signer=run.owner(customer)).id.hex())
