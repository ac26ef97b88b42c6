"""What a leader still orders on a full disk, and how much of it."""

import pytest
from structlog.testing import capture_logs
from tests.node.writing.scripted_leader import Rig, codes, rig  # noqa: F401 - a fixture

from tallystick_cluster.funded_principals import fresh_id, sign_envelope
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import seal
from tallystick_ledger.limits import RECORD_BYTES
from tallystick_ledger.records import Key, KeyOperation, Kind
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.writing.full_disk_admission import FullDiskAdmission, allowance_bytes

ALICE, ALICES_SECOND, BOB, STRANGER = (SigningKey(bytes([x]) * 32) for x in range(4))
OPERATORS = {ALICE.public_key: b"alice", ALICES_SECOND.public_key: b"alice", BOB.public_key: b"bob"}


def envelope(*kinds, key=ALICE):
    records = b"".join(x.to_bytes(2, "little").ljust(RECORD_BYTES, b"\0") for x in kinds)
    return seal(key, ledger_id=bytes(32), envelope_id=bytes(16), valid_until_ns=1, records=records)


def full_disk():
    return FullDiskAdmission(is_full=lambda: True, find_operator=OPERATORS.get)


@pytest.mark.parametrize(
    ("message", "is_admitted"),
    [
        (envelope(Kind.NODE), True),
        (envelope(Kind.PRINCIPAL, Kind.CONT, Kind.NODE), True),
        (envelope(Kind.KEY, Kind.CONT), True),
        (envelope(Kind.WITHDRAW), True),
        (envelope(Kind.WITHDRAW, *[Kind.KEY] * 29), True),  # 4,096 bytes
        (envelope(*[Kind.KEY] * 31), False),
        (envelope(*[Kind.NODE] * 31), False),
        (envelope(Kind.KEY, Kind.TRANSFER), False),
        (envelope(Kind.PRINCIPAL, Kind.KEY), False),
        (envelope(Kind.CONT), False),
        (envelope(Kind.KEY) * 2, False),
        (envelope(Kind.NODE) + envelope(Kind.TRANSFER, key=STRANGER), False),
        (envelope(Kind.KEY, key=STRANGER), False),
        (envelope(Kind.NODE, key=STRANGER), False),
        (b"\1", False),
    ],
    ids=lambda each: each if isinstance(each, bool) else len(each),
)
def test_a_full_disk_admits_only_an_operators_small_change_of_members_or_keys(message, is_admitted):
    assert full_disk().refuses(message) != is_admitted


def test_an_operator_uses_up_only_its_own_allowance_until_the_disk_has_room():
    disk, largest = full_disk(), envelope(*[Kind.KEY] * 30)
    for _ in range(2):
        assert not disk.refuses(largest)
        disk.charge(largest)
        disk.renew_if_not_full()
    refused = [disk.refuses(envelope(Kind.NODE, key=x)) for x in (ALICE, ALICES_SECOND, BOB)]
    assert refused == [True, True, False]
    disk.is_full = lambda: False
    disk.renew_if_not_full()
    for _ in range(2):
        disk.charge(largest)  # which does not count now
    disk.is_full = lambda: True
    assert not disk.refuses(largest)


def test_the_allowance_grows_with_the_margin():
    assert [*map(allowance_bytes, (0, 64 << 20, 1 << 30))] == [8 << 10, 256 << 10, 1 << 20]


def revocations(rig, count):  # noqa: F811
    record = Key(KeyOperation.REVOKE, STRANGER.public_key, bytes([1]) * 16).encode(b"")
    world = rig.world
    return sign_envelope(world.genesis.ledger_id, world.operator, fresh_id(), record * count)


async def test_the_node_logs_once_that_it_refuses_an_operator(rig: Rig) -> None:  # noqa: F811
    """`StorageFull` advises notifying the node operators, who find the cure by this event."""
    rig.storage_full = True
    with capture_logs() as logs:
        for count, records in enumerate((30, 1), 1):  # 4,480 of 8,192 bytes
            response = rig.submit(revocations(rig, records))
            await rig.proposed(count)
            rig.commit(count)
            await response
        await rig.submit(revocations(rig, 30)[:-1] + b"\1", "forger")
        assert (await rig.submit(rig.envelope())).storage_full
        assert not logs
        for _ in range(2):
            assert (await rig.submit(revocations(rig, 30))).storage_full
    assert [x["event"] for x in logs] == ["an operator has used up its allowance on the full disk"]


async def test_only_ordered_envelopes_use_up_an_allowance(rig: Rig) -> None:  # noqa: F811
    def revocation():
        return revocations(rig, 30)

    async def order(message, count, connection="c1"):
        response = rig.submit(message, connection)
        await rig.proposed(count)
        rig.commit(count)
        return codes(await response)

    rig.storage_full = True
    first = revocation()
    for number in range(3):
        forged = revocation()[:-1] + b"\1"
        assert codes(await rig.submit(forged, f"forger-{number}")) != [Code.OK]
    assert await order(first, 1) == [Code.OK]
    assert codes(await rig.submit(first)) == [Code.DUPLICATE]
    assert await order(revocation(), 2) == [Code.OK]
    refused = await rig.submit(revocation())
    assert (codes(refused), refused.storage_full) == ([Code.OVERLOADED], True)
    assert codes(await rig.submit(first)) == [Code.DUPLICATE]
    rig.storage_full = False
    assert await order(rig.envelope(), 3) == [Code.OK]
    rig.storage_full = True
    assert await order(revocation(), 4) == [Code.OK]
