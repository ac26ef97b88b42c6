"""Upgrades a ledger to the newest rules, one version after the other.

Each operator approves all steps at once. No step is sent until all of them have their approvals,
and every node supports the last.
"""

from collections.abc import Sequence
from pathlib import Path

from tallystick.errors import AccessDenied, ConfigurationError, InvalidArgument
from tallystick.reading.powers import Powers
from tallystick.resources.rules import NONE_LOST, Lost, RulesState
from tallystick_cli.commands.rules.approvals_file import Subject, collect_approvals
from tallystick_cli.support.operators.consequences import review
from tallystick_cli.support.operators.pending_votes import summarize
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.output import Report, json_fields
from tallystick_cli.support.session import Session
from tallystick_ledger import rules
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import PrincipalId, PublicKey
from tallystick_ledger.records import Approval, Scope


class _Approvers:
    """Says whose approvals count: the genesis keys', the present operators', or both."""

    def __init__(self, genesis: Genesis, powers: Powers | None) -> None:
        """`powers` is None for a revoked genesis key, which can approve but not read."""
        self._genesis = genesis
        self._quorum = genesis.operator_quorum if powers is None else powers.quorum
        self._operators: dict[PublicKey, PrincipalId] = {
            x.key: x.principal for x in (powers.keys if powers else ()) if x.scope is Scope.OPERATE
        }

    def counts(self, subject: Subject, key: PublicKey) -> bool:
        by_genesis = subject.needs_genesis_keys and key in self._genesis.operators
        return by_genesis or (subject.needs_operators and key in self._operators)

    def tally(self, subject: Subject, approvals: Sequence[Approval]) -> tuple[int, int]:
        """Returns the number of approvals and the quorum, of the group that lacks the most."""
        keys, tallies = {each.key for each in approvals}, list[tuple[int, int]]()
        if subject.needs_genesis_keys:
            tallies.append((len(keys & {*self._genesis.operators}), self._genesis.operator_quorum))
        if subject.needs_operators:
            in_office = {self._operators[key] for key in keys & self._operators.keys()}
            tallies.append((len(in_office), self._quorum))
        return min(tallies, key=_surplus)


def upgrade_to_newest(
    opened: Session, file: Path | None = None, lost: frozenset[int] = frozenset()
) -> Report:
    """Approves the newest rules with the session's key, and upgrades if the approvals suffice.

    Args:
        opened: A session with an operator's key.
        file: Collects the approvals of several operators.
        lost: The Raft IDs of the nodes not to wait for.

    Raises:
        InvalidArgument: The key cannot approve, or the quorum needs a file.
        ConnectionFailed, ProtocolError: A node is unreachable, or runs an older release.
    """
    client = opened.client
    state = client.rules()
    versions = range(state.version + 1, rules.NEWEST + 1)
    if not versions:
        newest = "This is the newest that this release supports."
        return Report(state_json(state), f"The ledger uses rules version {state.version}. {newest}")
    if (genesis := client.genesis) is None:
        raise ConfigurationError(
            "An upgrade needs the genesis, which lists the operators.",
            advice="Configure the genesis file instead of the ledger ID.",
        )
    powers = _read_powers(opened, genesis, versions[0])
    approvers = _Approvers(genesis, powers)
    subjects = [Subject(version, nodes) for version in versions for nodes in {frozenset(), lost}]
    own = _approve(opened, [x for x in subjects if approvers.counts(x, client.signer.public_key)])
    if powers is not None:
        _review(opened, powers, versions)
    given = collect_approvals(file, own, genesis) if file else {x: [y] for x, y in own.items()}
    approvals = {
        subject: [each for each in given.get(subject, ()) if approvers.counts(subject, each.key)]
        for subject in subjects
    }
    count, quorum = min((approvers.tally(*each) for each in approvals.items()), key=_surplus)
    if count < quorum:
        return _pending_report(file, count, quorum, lost)
    client.rules.check_nodes(rules.NEWEST, lost=lost)
    for version in versions:
        named = Lost(lost, tuple(approvals[Subject(version, lost)])) if lost else NONE_LOST
        state = client.rules.upgrade(version, approvals[Subject(version)], lost=named)
    late = ", ".join(state.behind(rules.NEWEST))
    nodes = "its only node" if len(state.nodes) == 1 else f"all {len(state.nodes)} nodes"
    where = f"; not yet applied on: {late}." if late else f", on {nodes}."
    return Report(state_json(state), f"The ledger uses rules version {rules.NEWEST}{where}")


def _surplus(tally: tuple[int, int]) -> int:
    count, quorum = tally
    return count - quorum


def _read_powers(opened: Session, genesis: Genesis, first_version: int) -> Powers | None:
    """Returns the operators in office, or None for a revoked genesis key that still counts."""
    try:
        return opened.client.orders.powers()
    except AccessDenied:
        is_founder = opened.client.signer.public_key in genesis.operators
        if is_founder and Subject(first_version).needs_genesis_keys:
            return None
        raise


def _approve(opened: Session, subjects: Sequence[Subject]) -> dict[Subject, Approval]:
    if not subjects:
        raise InvalidArgument(
            "Only an operator in office can approve new rules.",
            advice="Pass an unrevoked OPERATE key with -k.",
        )
    sign = opened.client.rules
    return {
        each: sign.approve_loss(each.version, each.lost)
        if each.lost
        else sign.approve(each.version)
        for each in subjects
    }


def _review(opened: Session, powers: Powers, versions: range) -> None:
    """Warns of the signatures that the upgrade leaves in place, and asks for confirmation."""
    providers = Providers.of(opened, powers)
    pending = [
        f"Proposal {summarize(providers, each)} keeps its signatures, also those of keys that are "
        f"already revoked. After the upgrade, a signer can run "
        f"`tallystick proposal withdraw {each.number}`."
        for each in (opened.client.orders() if rules.FOURTH in versions else ())
    ]
    review(providers, [], pending)


def _pending_report(file: Path | None, count: int, quorum: int, lost: frozenset[int]) -> Report:
    """Says who runs what next. Raises `InvalidArgument` if no file has kept the approvals."""
    options = "".join(f" --lost {each}" for each in sorted(lost))
    if file is None:
        raise InvalidArgument(
            f"A rules upgrade needs the approval of {quorum} operators.",
            advice="Pass a file to collect the approvals: `tallystick rules upgrade "
            f"approvals.txt{options}`.",
        )
    return Report(
        {"version": rules.NEWEST, "approved": count, "needed": quorum, "file": str(file)},
        f"{count} of {quorum} operators {'has' if count == 1 else 'have'} approved version "
        f"{rules.NEWEST} of the rules. Send {file} to the next one, who runs "
        f"`tallystick rules upgrade {file}{options}`.",
    )


def state_json(state: RulesState) -> dict[str, object]:
    return {
        "version": state.version,
        "nodes": [
            json_fields(
                each,
                "raft_id address software=version version=rules_version "
                "newest=newest_rules_version",
            )
            for each in state.nodes
        ]
        + [{"address": address, "error": error.code} for address, error in state.silent.items()],
    }
