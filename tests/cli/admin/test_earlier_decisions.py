"""A restore vouches only for decisions by the operators who were in office."""

from types import SimpleNamespace

import pytest
from tests.ledger.governance import changed_ledger as changed
from tests.ledger.governance.changed_ledger import A, B, D, E, decided, office, proved

from tallystick_admin.backup.archive.files import BackupError
from tallystick_admin.backup.audit.offices import Offices
from tallystick_admin.backup.restore.decisions import check_decisions
from tallystick_admin.backup.restore.plan import Stage
from tallystick_ledger.governance.restore import Restoration

FOUNDERS = office(A, B, nodes=changed.FIRST_NODES)
TRUE = proved(decided(D, E))
FALSE_PROOF = proved(decided(D, E), office(A, D, E))
BACKDATED = decided(A, B, size=5)


class ReplayedOffices(Offices):
    """A replay from record 3 to 20. Record N has time N, and the founders leave with record 10."""

    def __init__(self, notes):
        self.status = SimpleNamespace(tree_size=3, next_sequence=4, min_next_timestamp_ns=4)
        kernel = SimpleNamespace(status=lambda: self.status, nodes=bytes)
        super().__init__(kernel, changed.GENESIS, [Restoration.parse(x.text) for x in notes])
        for size in range(3, 20):
            self._note(size, size + 1)
            self.status.next_sequence += 1
        self.finish(20)

    def _read(self):
        return FOUNDERS if self.status.next_sequence <= 10 else changed.PRESENT


@pytest.mark.parametrize(
    ("role", "notes", "expected"),
    [
        ("earlier", [], "accepted"),
        ("earlier", [TRUE], "accepted"),
        ("earlier", [FALSE_PROOF], "refused"),
        ("earlier", [decided(A, B)], "refused"),
        ("earlier", [decided(A, B, size=2, time_ns=3)], "accepted"),
        ("earlier", [decided(A, size=2, time_ns=3)], "refused"),
        ("earlier", [BACKDATED], "warning"),
        ("excusing", [BACKDATED], "refused"),
        ("excusing", [decided(A, B, size=5, time_ns=6)], "accepted"),
        ("approved", [FALSE_PROOF], "accepted"),
        ("approved", [decided(A, B)], "refused"),
        ("unapproved", [decided(D)], "accepted"),
        ("other end", [TRUE], "accepted"),
        ("other end", [FALSE_PROOF], "refused"),
        ("other end", [proved(decided(D))], "accepted"),
        ("other end", [decided(A, B)], "accepted"),
    ],
)
def test_decisions_are_compared_with_the_replay(role, notes, expected):
    plan = SimpleNamespace(
        facts=SimpleNamespace(genesis=changed.GENESIS, decisions=notes),
        stage=Stage.OTHER_END if role == "other end" else Stage.SIGNING,
        earlier=notes if role in {"earlier", "excusing"} else (),
        decision=notes[0] if role in {"approved", "unapproved"} else None,
        missing_operators=int(role == "unapproved"),
    )
    offices = ReplayedOffices(notes)
    try:
        warnings = check_decisions(plan, offices, changed.HISTORY, is_doubted=role == "excusing")
        outcome = "warning" if warnings else "accepted"
    except BackupError:
        outcome = "refused"
    assert outcome == expected
