"""The steps that advance a restore plan: signing, attesting, and creating nodes.

Each returns the plan that results, or raises `InvalidArgument` with advice. None does I/O.
"""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace

from tallystick_admin.backup.restore import advice
from tallystick_admin.backup.restore.plan import (
    Facts,
    Plan,
    Stage,
    assess,
    may_be_absent,
    true_proof,
)
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.restore import ProvedDecision, Restoration
from tallystick_ledger.governance.restore_terms import NodeList, sign_term
from tallystick_ledger.proofs.checkpoints import origin_of
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.signing.keys import SigningKey


@dataclass(frozen=True, slots=True)
class Intent:
    """The plan that a signer asks for.

    Attributes:
        absent: The Raft IDs of the nodes that do not take part.
        creates: The Raft IDs of the nodes that the same command creates.
        replaces: Whether a plan that differs, or is approved, gives way to a new one.
    """

    absent: frozenset[int] = frozenset()
    creates: frozenset[int] = frozenset()
    replaces: bool = False


def sign(plan: Plan, operator: SigningKey, intent: Intent) -> Plan:
    """Joins or begins a plan. Returns `plan` itself if it is approved and needs no signature."""
    facts, nodes, wanted = plan.facts, plan.nodes, _wanted_nodes(plan, intent)
    require_absent_allowed(facts, intent.absent)
    if named := intent.creates & wanted.absent:
        raise advice.absent_node_error(min(named))
    differs = plan.stage is Stage.OTHER_END or nodes.participants != wanted.participants
    is_approved = plan.stage in {Stage.ATTESTING, Stage.CREATING}
    if _is_over(plan, intent) or (intent.replaces and (differs or is_approved)):
        facts, nodes = _begin(plan), wanted
    elif differs and (intent.absent or not is_approved):
        raise advice.conflict_error(plan, intent.absent)
    elif is_approved and (differs or plan.created or not plan.needs_proof):
        return plan  # or else one more founder may make the proof unnecessary
    decision = facts.decisions[-1]
    signed = restore.sign(decision.text, facts.genesis, operator, facts.present.operators)
    decision = decision.with_signatures(signed.signatures)
    if nodes.absent:
        decision = sign_term(decision, nodes, operator)
    if plan.later_end:
        decision = sign_term(decision, plan.later_end, operator)
    return _with_last(facts, decision)


def sign_with_all_nodes(plan: Plan, sign_text: Callable[[str], Note], intent: Intent) -> Plan:
    """Approves a plan with the signatures of all nodes. It loses nothing, so others give way."""
    can_join = plan.decision and not (plan.nodes.absent or intent.replaces)
    facts = plan.facts if can_join and not _is_over(plan, intent) else _begin(plan)
    decision = facts.decisions[-1]
    return _with_last(facts, decision.with_signatures(sign_text(decision.text).signatures))


def attest(plan: Plan, cosigner_keys: Iterable[SigningKey]) -> Plan:
    """Gives the decision the proof that its signers need, and signs it with any voters' keys."""
    if plan.decision is None:
        return plan
    facts, present, plain = plan.facts, plan.facts.present, restore.without_proof(plan.decision)
    if not plan.needs_proof:
        return _with_last(facts, plain)
    unsigned = {key: each for each, key in present.voters.items() if each not in plan.attested}
    keys = {unsigned[x.public_key]: x for x in cosigner_keys if x.public_key in unsigned}
    proof, time_s = true_proof(facts, plan.decision), Restoration.parse(plain.text).time_ns // 10**9
    for raft_id, key in [*keys.items()][: plan.missing_voters]:
        signature = present.cosign(proof.text, facts.genesis, raft_id, key, time_s)
        proof = proof.with_signatures([signature])
    proved = ProvedDecision(plain.text, plain.signatures, proof)
    return _with_last(facts, proved if proof.signatures else plain)


def create(plan: Plan, intent: Intent, at_hand: Collection[int] = ()) -> Plan:
    """Returns the plan as it will be once the caller has created the intended nodes.

    `at_hand` are the nodes of this plan whose directories the caller has found.
    """
    if plan.stage is Stage.NO_PLAN:
        raise advice.no_plan_error(plan.facts.location)
    require_absent_allowed(plan.facts, intent.absent or plan.nodes.absent)
    differs = plan.nodes.participants != _wanted_nodes(plan, intent).participants
    if plan.stage is Stage.OTHER_END or (intent.absent and differs):
        raise advice.conflict_error(plan, intent.absent)
    if named := intent.creates & plan.nodes.absent:
        raise advice.absent_node_error(min(named))
    if plan.stage in {Stage.SIGNING, Stage.ATTESTING}:
        raise advice.unsigned_error(plan)
    created = (*plan.facts.created, *sorted(intent.creates))
    # One node that keeps its first directory rejects a second ledger in the same restore epoch.
    if plan.created & intent.creates and all(created.count(each) != 1 for each in at_hand):
        raise advice.reuse_error(plan)
    return assess(replace(plan.facts, created=created))


def require_absent_allowed(facts: Facts, absent: Collection[int]) -> None:
    if not may_be_absent(facts, absent):
        raise advice.absent_list_error(facts, absent)


def _wanted_nodes(plan: Plan, intent: Intent) -> NodeList:
    """Invited nodes are absent, or a participant could wait for one that has become a learner."""
    membership = plan.facts.membership
    return NodeList.without({*intent.absent, *membership.invited}, membership)


def _is_over(plan: Plan, intent: Intent) -> bool:
    """Returns whether a signer can only mean a new restore."""
    is_forged = plan.stage is Stage.SIGNING and not plan.signers
    is_repeated = not plan.created.isdisjoint(intent.creates)
    return plan.stage in {Stage.NO_PLAN, Stage.CREATED} or is_forged or is_repeated


def _begin(plan: Plan) -> Facts:
    """Adds a decision without signatures, after the plan's own if nodes could run with that."""
    facts, earlier, end = plan.facts, plan.earlier, plan.facts.end
    if plan.decision and not (facts.missing_operators(plan.decision) or plan.missing_voters):
        earlier = attest(plan, ()).decisions  # without a false or needless proof
    decided = Restoration(
        origin_of(facts.genesis),
        end.size,
        end.root,
        end.last_sequence,
        max(facts.now_ns, facts.not_before_ns),
        restore.hash_of(earlier[-1]) if earlier else b"",
    )
    return replace(facts, decisions=(*earlier, Note(decided.encode(), ())), created=())


def _with_last(facts: Facts, decision: Note) -> Plan:
    return assess(replace(facts, decisions=(*facts.decisions[:-1], decision)))
