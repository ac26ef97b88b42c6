"""Runs under release 0.5.0: gives customers random histories, and prints their API keys as JSON.

python key_histories.py DIRECTORY CUSTOMERS
"""

import json
import random
import sys
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path

from tallystick import TallystickError
from tallystick_gateway import ApiKeys, Payer, Restrictions
from tallystick_gateway.customers import administration, teams
from tallystick_gateway.store import audit_log, customers, members

STEPS = 30
TERMS = {
    "models": [[], ["a"], ["b"], ["b", "a"]],
    "providers": [[], ["lab"]],
    "regions": [[], ["eu"], ["us"]],
    "expires_at": [0, 5, 2**32, 2**32 + 1],
    "rate_limit": [0, 5, 9],
    "max_price": ["", "input=1", "input=2,output=3"],
}


class History:
    """One customer, whose few names for keys are soon used again."""

    def __init__(self, keys, seed):
        self.keys = keys
        self.random = random.Random(seed)
        self.team = customers.Customer(f"{seed + 1:032x}", "ab" * 16, f"team{seed}")

    def run(self):
        if self.random.random() < 0.8:
            self.add_member("*")
        operations = [self.add_member, self.add_plain_key, self.replace_payer, self.pause]
        operations += [self.change_as_lead, *[self.change_key] * 7]
        for operation in self.random.choices(operations, k=STEPS):
            with suppress(TallystickError):
                operation()

    def name(self):
        return f"{self.team.name}-{self.random.randrange(12)}"

    def terms(self, names=(*TERMS,)):
        chosen = self.random.sample(names, 2)
        return Restrictions(**{name: self.random.choice(TERMS[name]) for name in chosen})

    def any_key(self, **equal):
        found = self.keys.select(account=self.team.account, revoked_at=0, **equal)
        if not found:
            raise TallystickError("There is no such key.")
        return self.random.choice(found)

    def add_member(self, identity=None):
        identity = identity or self.random.choice(["*", "ann", "bob", "cy"])
        is_lead = identity == "*" or self.random.random() < 0.3
        new = teams.NewMember(identity, {}, self.name(), identity.title(), self.terms(), is_lead)
        key = teams.new_key(self.team, new, members.keys_of(self.keys, self.team.account).get("*"))
        members.require_free(self.keys, self.team.account, [key])
        known = members.of_team(self.keys.database, self.team.account)
        dead = [known[name].seed for name in sorted(known) if self.random.random() < 0.3]
        (member,) = members.claim(self.keys.database, [teams.new_member(self.team, identity)], dead)
        members.issue(self.keys, self.team, [(member, key, {})])

    def add_plain_key(self):
        signer = members.signer_of(self.team, self.random.randbytes(32))
        means = self.random.choice([{"signer": signer}, {"mandate": self.random.randbytes(16)}])
        self.keys.make(self.name(), Payer(self.team.id, signer.principal, **means), self.terms())

    def replace_payer(self):
        key = self.any_key()
        if key.mandate:
            new = self.random.randbytes(16)
            self.keys.replace_payer(self.keys.payer_of(key.name), lambda x: replace(x, mandate=new))
        elif key.member:
            member = members.of_team(self.keys.database, key.account)[key.member]
            members.replace_seed(self.keys, self.team, member, self.random.randbytes(32))

    def pause(self):
        customers.set_state(self.keys, self.team, self.random.choice(["", "", "paused"]))

    def change_as_lead(self):
        with audit_log.acting_as(f"customer:{self.any_key(is_lead=1).name}"):
            key = self.any_key(parent="")
            if key.member in {"", "*"}:
                self.add_member("dee")
            else:
                self.keys.restrict(key.name, self.terms(["models", "expires_at"]))

    def change_key(self):
        keys = self.keys
        key = self.any_key()
        changes = [
            lambda: keys.restrict(key.name, self.terms()),
            lambda: keys.set_discount(key.name, self.random.choice([0, 500, 2_000])),
            lambda: keys.make_child(key, self.name()),
            lambda: administration.copy_key(keys, self.name(), key.name, self.terms()),
            lambda: keys.rotate(key.name),
            lambda: keys.revoke(key.name),
        ]
        self.random.choice(changes)()


def remove_before_the_team_changes(keys, seed):
    """The key `removed` has the terms that its team had at its removal. Its rate limit is its own,
    although the team has the same value for a while, both earlier and later.
    """
    team = History(keys, seed).team
    main = teams.NewMember("*", {}, "changed", "", Restrictions(regions=["eu"]), True)
    for new in (main, teams.NewMember("ann", {}, "removed", "", Restrictions(rate_limit=5))):
        key = teams.new_key(team, new, members.keys_of(keys, team.account).get("*"))
        members.issue(keys, team, [(teams.new_member(team, new.identity), key, {})])
    keys.set_discount("changed", 2_000)
    for name, rate_limit in (("changed", 5), ("changed", 0), ("removed", 5)):
        keys.restrict(name, Restrictions(rate_limit=rate_limit))
    keys.revoke("removed")
    for rate_limit in (5, 0):
        keys.restrict("changed", Restrictions(rate_limit=rate_limit))
    keys.set_discount("changed", 0)
    keys.restrict("changed", Restrictions(models=["a"], regions=["us"]))


def overrule_a_lead(keys, seed):
    """A lead sets the models and the expiry of the key `overruled`. The seller sets new models."""
    team = History(keys, seed).team
    for identity, name in (("*", "lead"), ("ann", "overruled")):
        key = teams.new_key(team, teams.NewMember(identity, {}, name, is_lead=True), None)
        members.issue(keys, team, [(teams.new_member(team, identity), key, {})])
    with audit_log.acting_as("customer:lead"):
        keys.restrict("overruled", Restrictions(models=["a"], expires_at=5))
    keys.restrict("overruled", Restrictions(models=["b"]))


def main(directory, count):
    keys = ApiKeys(directory)
    with keys.database.change():
        for seed in range(count):
            History(keys, seed).run()
        remove_before_the_team_changes(keys, count)
        overrule_a_lead(keys, count + 1)
    found = [
        asdict(key) | {"first_key": members.first_keys(keys.database, key.account).get(key.member)}
        for key in keys.all()
    ]
    json.dump(found, sys.stdout)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
