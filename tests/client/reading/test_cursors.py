"""A cursor's last surviving position, after any chain of restores."""

import pytest
from tests.client.statements.fake_stream import FakeStream

from tallystick import LedgerRestored


@pytest.mark.parametrize(
    ("seen", "current", "last_sequence"),
    [
        ([], [(50, 1), (70, 2)], 50),
        ([(10, 1)], [(10, 1), (70, 2), (60, 3)], 60),
        ([(10, 1), (20, 2)], [(10, 1), (20, 2), (90, 3)], 90),
        # The last backup lacks the cursor's own decision.
        ([(50, 1)], [(40, 2)], 40),
        ([(50, 1)], [(60, 2)], 50),
        ([(10, 1), (80, 2)], [(10, 1), (79, 3)], 79),
        ([(10, 1), (80, 2)], [(30, 3)], 10),
    ],
)
def test_the_last_surviving_record(seen, current, last_sequence):
    cursor, restores = FakeStream([], seen, int).cursor(), FakeStream([], current, int)._restores
    restores.check(cursor.moved_to(last_sequence + 1))
    with pytest.raises(LedgerRestored) as raised:
        restores.check(cursor.moved_to(last_sequence + 2))
    assert raised.value.last_sequence == last_sequence
    restores.check(raised.value.cursor)
