"""A restore as one plan: its end, the nodes that take part, and its signers (ADR 0015).

`assess` says what is done and what is missing. It does no I/O, and judges signatures by the state
that a replay of the backup gives, never by what the `RESTORED` file claims. steps.py advances a
plan, and advice.py puts it into words.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance import restore, restore_terms
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.governance.node_recovery import VALID_NS
from tallystick_ledger.governance.operator_proof import Signatories
from tallystick_ledger.governance.restore import ProvedDecision, Restoration
from tallystick_ledger.governance.restore_terms import LaterEnd, NodeList
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_ledger.records import NodeRole

# A decision excuses every fork up to its time, so nobody joins one that is dated further ahead.
_MAX_CLOCK_SKEW_NS: Final = 300 * 1_000_000_000


@dataclass(frozen=True, slots=True)
class End:
    """The number of envelopes in a log, their Merkle root, and its last record."""

    size: int
    root: bytes
    last_sequence: int

    @classmethod
    def of(cls, decision: Note) -> "End":
        decided = Restoration.parse(decision.text)
        return cls(decided.size, decided.root, decided.last_sequence)


@dataclass(frozen=True, kw_only=True)
class Facts:
    """All that a plan depends on: an audited copy of the backup, and the time.

    Attributes:
        location: The backup's location, for the commands in advice.
        end_ns: The log's time at its end.
        present: The operators and voters at the end.
        membership: The nodes at the end.
        later_memberships: The memberships after the end that any file at hand proves.
        proved_end: How far users' receipts and checkpoints reach, if that is beyond the end.
        decisions: The contents of `RESTORED`, oldest first.
        reported_count: How many of those the running nodes have reported to the backup.
        created: The Raft IDs that this copy has created under the last decision, with repetitions.
        began_ns: When the command began. An audit can take longer than a decision is valid.
        now_ns: When the audit ended.
        not_before_ns: The earliest time of a decision that excuses the users' files.
    """

    location: str
    genesis: Genesis
    end: End
    end_ns: int
    present: Signatories
    membership: Membership
    later_memberships: Sequence[Membership] = ()
    proved_end: LaterEnd | None = None
    decisions: tuple[Note, ...] = ()
    reported_count: int = 0
    created: tuple[int, ...] = ()
    began_ns: int
    now_ns: int
    not_before_ns: int = 0

    def signers(self, decision: Note) -> frozenset[PublicKey]:
        return restore.signers_among(decision, self.genesis, self.present.operators)

    def missing_operators(self, decision: Note) -> int:
        return restore.missing_in_office(decision, self.genesis, self.present)


class Stage(Enum):
    """How far a plan has come, which determines who must act next."""

    NO_PLAN = auto()
    """There is none, or it has expired or is invalid. Any operator can begin one."""
    OTHER_END = auto()
    """The plan is for a longer or shorter log than this backup's."""
    SIGNING = auto()
    """More operators must sign."""
    ATTESTING = auto()
    """More voters must sign the operator proof."""
    CREATING = auto()
    """The plan is approved, and this copy of the backup has not created all participants."""
    CREATED = auto()


@dataclass(frozen=True, kw_only=True)
class Plan:
    """The state of a restore.

    Attributes:
        earlier: The decisions that any plan for this backup's end follows.
        decision: The plan's decision, if it is for this backup's end.
        signers: The keys in office that have signed the decision and its node list.
        missing_operators: How many more operators must sign.
        needs_proof: Whether the signers so far need an operator proof.
        attested: The voters that have signed that proof.
        later_end: How far the log is known to have reached, if that is beyond the backup's end.
    """

    facts: Facts
    stage: Stage
    earlier: tuple[Note, ...]
    nodes: NodeList
    decision: Note | None = None
    signers: frozenset[PublicKey] = frozenset()
    missing_operators: int = 0
    needs_proof: bool = False
    attested: frozenset[int] = frozenset()
    later_end: LaterEnd | None = None

    @property
    def decisions(self) -> tuple[Note, ...]:
        return (*self.earlier, self.decision) if self.decision else self.earlier

    @property
    def missing_voters(self) -> int:
        """How many more voters must sign the operator proof."""
        return max(0, self.facts.present.majority - len(self.attested)) if self.needs_proof else 0

    @property
    def created(self) -> frozenset[int]:
        return frozenset(self.facts.created if self.decision else ())

    @property
    def uncreated(self) -> frozenset[int]:
        return self.nodes.participants - self.created


def assess(facts: Facts) -> Plan:
    """Returns the plan that the last decision in `RESTORED` stands for.

    Raises:
        ProofError: A decision has an invalid signature.
    """
    notes, everybody = facts.decisions, NodeList.without((), facts.membership)
    plan = Plan(
        facts=facts, stage=Stage.NO_PLAN, earlier=(), nodes=everybody, later_end=_later_end(facts)
    )
    if _has_other_end(facts):
        if _may_be_genuine(facts, notes[-1]) and _is_current(facts, notes):
            plan = replace(plan, stage=Stage.OTHER_END)
        return replace(plan, earlier=notes[:-1])
    usable = without_abandoned(notes, facts.genesis, facts.end, facts.began_ns)
    while usable and _is_unsignable(facts, usable):
        usable = usable[:-1]
    if not notes or usable != notes or not is_open(notes[-1], facts.end, facts.began_ns):
        return replace(plan, earlier=usable)
    return _with_progress(replace(plan, earlier=notes[:-1]), notes[-1])


def is_open(decision: Note, end: End, now_ns: int) -> bool:
    """Returns whether a decision is for this end, and has not expired."""
    return End.of(decision) == end and now_ns - Restoration.parse(decision.text).time_ns <= VALID_NS


def without_abandoned(
    notes: tuple[Note, ...], genesis: Genesis, end: End, now_ns: int
) -> tuple[Note, ...]:
    """Returns the decisions without a last one that is neither open nor fully signed."""
    if not notes or is_open(notes[-1], end, now_ns):
        return notes
    return notes[:-1] if restore.check_signatures(notes[-1], genesis).missing else notes


def is_history(decision: Note, size: int, end_ns: int, *, was_used: bool) -> bool:
    """Returns whether a log with this size and last time has records from after a decision."""
    decided = Restoration.parse(decision.text)
    return decided.size < size and (decided.time_ns < end_ns or was_used)


def may_have_forked(decision: Note, genesis: Genesis, size: int) -> bool:
    """Returns whether a plan for a shorter log was approved, even if it has since expired."""
    return End.of(decision).size < size and not restore.check_signatures(decision, genesis).missing


def furthest_end(decision: Note) -> LaterEnd:
    """Returns how far the log had reached according to a decision's signers."""
    end = End.of(decision)
    return max([LaterEnd(end.size, end.last_sequence), *restore_terms.later_ends(decision)])


def true_proof(facts: Facts, decision: Note) -> Note:
    """Returns the true operator proof for a decision, with the signatures that it has so far."""
    text = facts.present.encode(restore.hash_of(decision))
    if isinstance(decision, ProvedDecision) and decision.proof.text == text:
        return decision.proof
    return Note(text, ())


def rival_majority(facts: Facts, nodes: NodeList) -> Membership | None:
    """Returns a later membership that could go on without any of the participants.

    An approved removal counts, because it normally takes effect within seconds.
    """
    last = facts.membership
    leaving = {x.raft_id for x in last.steps if x.role is NodeRole.GONE} & nodes.participants
    staying = Membership({x: node for x, node in last.members.items() if x not in leaving})
    later = (*facts.later_memberships, staying)
    return next((each for each in later if each.can_lose(nodes.participants)), None)


def may_be_absent(facts: Facts, absent: Collection[int]) -> bool:
    nodes = NodeList.without(absent, facts.membership)
    has_all_members = nodes.absent.isdisjoint(facts.membership.members)
    return nodes.fits(facts.membership) and (has_all_members or not rival_majority(facts, nodes))


def _with_progress(plan: Plan, decision: Note) -> Plan:
    facts, nodes = plan.facts, plan.nodes
    signers, missing = facts.signers(decision), facts.missing_operators(decision)
    is_by_all_nodes = facts.present.missing_operators(signers) and not missing
    needs_proof = not is_by_all_nodes and _needs_proof(facts, signers, plan.earlier)
    if lists := _signed_lists(facts, decision):
        nodes = min(lists, key=lambda each: facts.present.missing_operators(lists[each]))
        signers, missing = lists[nodes], facts.present.missing_operators(lists[nodes])
    plan = replace(
        plan,
        decision=restore_terms.with_only(decision, nodes),
        nodes=nodes,
        signers=signers,
        missing_operators=missing,
        needs_proof=needs_proof,
        attested=facts.present.cosigners(true_proof(facts, decision), facts.genesis),
    )
    if missing:
        return replace(plan, stage=Stage.SIGNING)
    if plan.missing_voters:
        return replace(plan, stage=Stage.ATTESTING)
    return replace(plan, stage=Stage.CREATING if plan.uncreated else Stage.CREATED)


def _signed_lists(facts: Facts, decision: Note) -> dict[NodeList, frozenset[PublicKey]]:
    """Returns the valid node lists, each with those of the decision's signers who signed it."""
    keys = facts.signers(decision)
    return {
        each: signers
        for each in restore_terms.node_lists(decision)
        if each.fits(facts.membership)
        and (signers := restore_terms.list_signers(decision, each, keys))
    }


# -- which decision is the plan --------------------------------------------------------------------


def _was_used(facts: Facts) -> bool:
    return bool(facts.created) or facts.reported_count >= len(facts.decisions)


def _has_gone_on(facts: Facts) -> bool:
    """Returns whether the backup has records from after the last decision."""
    return is_history(facts.decisions[-1], facts.end.size, facts.end_ns, was_used=_was_used(facts))


def _has_other_end(facts: Facts) -> bool:
    """Returns whether the last decision was made on a copy that ends elsewhere."""
    if _was_used(facts) or _has_gone_on(facts):
        return False
    last = facts.decisions[-1]
    decided = Restoration.parse(last.text)
    if decided.size < facts.end.size:  # otherwise the audit judges it as an earlier restore
        return bool(facts.signers(last)) and decided.time_ns <= _latest_time_ns(facts)
    return decided.root != facts.end.root or decided.size > facts.end.size


def _may_be_genuine(facts: Facts, other: Note) -> bool:
    """An unknown signer may have taken office after this backup, but a revoked founder has not."""
    founders = restore.signers_among(other, facts.genesis, facts.genesis.operators)
    return bool(facts.signers(other)) or (End.of(other).size > facts.end.size and not founders)


def _later_end(facts: Facts) -> LaterEnd | None:
    ends = [facts.proved_end] if facts.proved_end else []
    if facts.decisions and not _has_gone_on(facts):
        ends.append(furthest_end(facts.decisions[-1]))
    return max((each for each in ends if each.size > facts.end.size), default=None)


def _latest_time_ns(facts: Facts) -> int:
    return max(facts.now_ns, facts.not_before_ns) + _MAX_CLOCK_SKEW_NS


def _is_current(facts: Facts, notes: Sequence[Note]) -> bool:
    """Returns whether the last decision follows the others, and is neither expired nor ahead."""
    decided = Restoration.parse(notes[-1].text)
    is_next = decided.before == (restore.hash_of(notes[-2]) if len(notes) > 1 else b"")
    return is_next and facts.began_ns - VALID_NS <= decided.time_ns <= _latest_time_ns(facts)


def _is_unsignable(facts: Facts, notes: Sequence[Note]) -> bool:
    """Returns whether the last decision lacks operators, but has values that none should sign."""
    if End.of(notes[-1]) != facts.end or not facts.missing_operators(notes[-1]):
        return False
    # An earlier time would not excuse the lost log, and would not stop the old nodes.
    end_ns = facts.end_ns if facts.end_ns <= facts.began_ns else 0
    earliest_ns = max(facts.not_before_ns, end_ns - _MAX_CLOCK_SKEW_NS)
    return not _is_current(facts, notes) or Restoration.parse(notes[-1].text).time_ns < earliest_ns


# -- whether it needs an operator proof (ADR 0031) -------------------------------------------------


def _needs_proof(facts: Facts, signers: Collection[PublicKey], earlier: Sequence[Note]) -> bool:
    """Returns False as long as only founders have signed, and enough others still can."""
    if _genesis_keys_suffice(facts, signers, earlier):
        return False
    return (
        not facts.present.missing_operators(signers)
        or any(key not in facts.genesis.operators for key in signers)
        or not _genesis_keys_suffice(facts, facts.present.operators, earlier)
    )


def _genesis_keys_suffice(
    facts: Facts, signers: Collection[PublicKey], earlier: Sequence[Note]
) -> bool:
    """Returns whether a decision by these keys in office is valid without a proof."""
    founders = {*signers} & {*facts.genesis.operators}
    proved = (restore.check_signatures(each, facts.genesis).proved for each in reversed(earlier))
    known = next(filter(None, proved), facts.present)
    return len(founders) >= facts.genesis.operator_quorum and not (
        facts.present.missing_operators(founders) or known.missing_operators(founders)
    )
