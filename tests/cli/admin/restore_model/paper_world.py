"""A group without processes or files, whose commands call the restore plan's functions."""

import re
from dataclasses import replace
from functools import cache

from tests.ledger.receipt_samples import GENESIS as SAMPLE
from tests.ledger.receipt_samples import TIME_NS

from tallystick.errors import InvalidArgument
from tallystick_admin.backup.restore import advice, outlook, steps
from tallystick_admin.backup.restore.plan import End, Facts, assess
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.membership import Member, Membership
from tallystick_ledger.governance.node_recovery import VALID_NS
from tallystick_ledger.governance.operator_proof import Signatories
from tallystick_ledger.records import NodeRole
from tallystick_ledger.signing.keys import SigningKey


@cache
def operator(number):
    return SigningKey(bytes([number, 101]) * 16)


@cache
def cosigner(number):
    return SigningKey(bytes([number, 102]) * 16)


def member(number, role=NodeRole.VOTER):
    return Member(number, bytes(32), bytes(32), cosigner(number).public_key, role=role)


FOUNDERS = sorted(operator(each).public_key for each in (1, 2, 3))
GENESIS = replace(SAMPLE, operators=FOUNDERS, operator_quorum=2)


class PaperWorld:
    """The quorum is always a majority. `created` has each copy's last used decision and nodes."""

    def __init__(self):
        self.memberships = [Membership({each: member(each) for each in (1, 2, 3)})]
        self.size, self.now_ns, self.key_backups = 0, TIME_NS, {1, 2, 3}
        self.backups, self.created, self.nodes = {}, {}, {}

    def join(self, number, _approvers=(), *, starts=True):
        new = member(number, NodeRole.VOTER if starts else NodeRole.LEARNER)
        self._change({**self.memberships[-1].members, number: new})
        self.key_backups |= {number} if starts else set()

    def remove(self, number, _approvers=()):
        self._change(self.memberships[-1].others(number))

    def _change(self, members):
        self.memberships.append(Membership(members, len(self.memberships)))

    def pay_and_back_up(self, party):
        self.size += 10
        membership = self.memberships[-1]
        keys = {operator(x).public_key: bytes([x]) * 16 for x in membership.members}
        self.backups[party] = Facts(
            location="backup",
            genesis=GENESIS,
            end=End(self.size, self.size.to_bytes(32), self.size),
            end_ns=self.now_ns,
            present=Signatories.of(keys, len(keys) // 2 + 1, membership),
            membership=membership,
            began_ns=0,
            now_ns=0,
        )
        return self.size

    def share_members_file(self, party):
        facts = self.backups[party]
        later = self.memberships[facts.membership.number + 1 :]
        self.backups[party] = replace(facts, later_memberships=later)

    def public_key(self, party):
        return operator(party).public_key.hex()

    def has_key_backup(self, party):
        return party in self.key_backups

    def lose_key_backups(self, parties):
        self.key_backups -= parties

    def lose_disks(self):
        self.nodes.clear()

    def let_plans_expire(self):
        self.now_ns += VALID_NS

    def send_plan(self, sender, receiver):
        self.write_plan(receiver, self.backups[sender].decisions)

    def write_plan(self, party, decisions):
        stored = restore.parse_all(restore.encode_all(decisions))
        self.backups[party] = replace(self.backups[party], decisions=stored)

    def send_backup(self, sender, receiver):
        self.backups[receiver] = self.backups[sender]
        self.created[receiver] = self.created.get(sender, {})

    def epoch_of(self, party):
        decisions = self.nodes[party]
        restore.check_all_signatures(decisions, GENESIS)
        restore.check_in_office(decisions[-1], GENESIS, self.backups[party].present)
        return restore.lineage(b"", decisions)

    def plan(self, party):
        self.now_ns += 10**9
        facts, used = self.backups[party], self.created.get(party, {})
        created = used.get(facts.decisions[-1].text, ()) if facts.decisions else ()
        return assess(replace(facts, created=created, began_ns=self.now_ns, now_ns=self.now_ns))

    def run(self, party, command):
        found = self.plan(party)
        if (
            "--decide" in command
            and operator(party).public_key not in found.facts.present.operators
        ):
            return False, "not an operator key"
        try:
            plan = self._advance(party, found, command)
        except InvalidArgument as error:
            return False, f"{error.details} {error.advice}"
        lines = [outlook.describe_later_end(found), *map(" ".join, outlook.describe_plan(plan)[1])]
        summary = (
            advice.after_signing(found, plan) if "--decide" in command else advice.summary(plan)
        )
        return True, "\n".join([*lines, summary])

    def _advance(self, party, plan, command):
        absent, creates = (
            frozenset(map(int, re.findall(rf"{each}(\d+)", command)))
            for each in ("--absent ", "node-")
        )
        intent = steps.Intent(absent, creates, "--replace" in command)
        if "--decide" in command:
            plan = steps.sign(plan, operator(party), intent)
        if plan.decision:
            plan = steps.attest(plan, map(cosigner, self.key_backups & {party}))
            self.write_plan(party, plan.decisions)
        if creates:
            plan = steps.create(plan, intent, self.nodes)
            self.created[party] = {plan.decision.text: plan.facts.created}
            self.nodes |= dict.fromkeys(creates, plan.decisions)
        return plan
