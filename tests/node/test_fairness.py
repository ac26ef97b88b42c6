"""Tests fair queuing between parties, and per-connection quotas."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallystick_node.capacities import (
    Pool,
    connection_name,
    new_capacities,
    parse_host,
)
from tallystick_node.fair_queue import ConnectionTable, FairQueue, Reputation
from tallystick_node.limits import (
    MAX_BAD_SIGNATURES,
    MAX_CONNECTION_BYTES,
    MAX_IN_FLIGHT_BYTES,
    MAX_OPEN_CALLS,
    MAX_STRIKES,
    MAX_TRACKED_CONNECTIONS,
    MESSAGE_OVERHEAD_BYTES,
    STRIKES_FORGOTTEN_S,
)

pytestmark = pytest.mark.thorough

QUANTUM = 100
ROOM = 1 << 40


def drained(queue: FairQueue[str]) -> list[str]:
    items = []
    while (next_item := queue.pop_fitting(ROOM)) is not None:
        items.append(next_item[1])
    return items


def test_flooding_caller_does_not_delay_others() -> None:
    queue: FairQueue[str] = FairQueue(QUANTUM)
    for number in range(1_000):
        queue.push("flood", f"flood-{number}", QUANTUM)
    queue.push("lone", "lone", QUANTUM)
    assert drained(queue).index("lone") <= 1


def test_fair_queue_balances_bytes_not_item_counts() -> None:
    queue: FairQueue[str] = FairQueue(QUANTUM)
    for number in range(40):
        queue.push("large", f"large-{number}", 10 * QUANTUM)
    for number in range(400):
        queue.push("small", f"small-{number}", QUANTUM)
    served = Counter(item.split("-")[0] for item in drained(queue)[:110])
    assert served["large"] == pytest.approx(10, abs=1)
    assert served["small"] == pytest.approx(100, abs=10)


def test_large_item_is_not_starved_by_small_items() -> None:
    queue: FairQueue[str] = FairQueue(QUANTUM)
    queue.push("large", "large", QUANTUM)
    queue.push("small", "small", 1)
    assert queue.pop_fitting(50) is None, "it is the large one's turn and it does not fit"
    assert queue.pop_fitting(QUANTUM) == ("large", "large")


def test_requeued_item_is_served_first_without_penalty() -> None:
    queue: FairQueue[str] = FairQueue(QUANTUM)
    queue.push("a", "a1", QUANTUM)
    queue.push("b", "b1", QUANTUM)
    party, item = queue.pop_fitting(ROOM) or ("", "")
    queue.push_back(party, item, QUANTUM)
    assert drained(queue) == [item, "b1" if item == "a1" else "a1"]


@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("push"), st.integers(0, 4), st.integers(1, 1_000)),
            st.tuples(st.just("pop"), st.integers(0, 4), st.integers(0, 1_200)),
        )
    )
)
def test_queue_delivers_each_item_once_in_per_caller_order(
    steps: list[tuple[str, int, int]],
) -> None:
    queue: FairQueue[tuple[int, int]] = FairQueue(QUANTUM)
    sizes: dict[tuple[int, int], int] = {}
    pushed: dict[int, list[tuple[int, int]]] = {party: [] for party in range(5)}
    popped: dict[int, list[tuple[int, int]]] = {party: [] for party in range(5)}
    for kind, party, number in steps:
        if kind == "push":
            item = (party, len(pushed[party]))
            pushed[party].append(item)
            sizes[item] = number
            queue.push(party, item, number)
        elif (next_item := queue.pop_fitting(number)) is not None:
            popped[next_item[1][0]].append(next_item[1])
            assert sizes[next_item[1]] <= number
        waiting = [item for each in pushed for item in pushed[each][len(popped[each]) :]]
        assert len(queue) == len(waiting)
        assert queue.size_bytes == sum(sizes[item] for item in waiting)
    for party in range(5):
        assert popped[party] == pushed[party][: len(popped[party])]
        assert queue.queued_bytes(party) == sum(
            sizes[item] for item in pushed[party][len(popped[party]) :]
        )
    queue.drain()
    assert len(queue) == queue.size_bytes == 0


SIZE = 1 << 20


def test_connection_byte_quota_is_enforced_and_released() -> None:
    book = ConnectionTable()
    taken = 0
    while book.admit("a", SIZE):
        taken += 1
    assert taken == MAX_CONNECTION_BYTES // (SIZE + MESSAGE_OVERHEAD_BYTES)
    assert book.admit("b", SIZE), "another connection has its own"
    book.release("a", SIZE)
    assert book.admit("a", SIZE)


@pytest.mark.parametrize("hogs", [4, 20, 60])
def test_new_connection_is_admitted_despite_greedy_connections(hogs: int) -> None:
    book = ConnectionTable()
    for _ in range(MAX_IN_FLIGHT_BYTES // SIZE):
        for number in range(hogs):
            book.admit(str(number), SIZE)
    assert book.in_flight_bytes < MAX_IN_FLIGHT_BYTES
    for _ in range(50):
        assert book.admit("newcomer", 400)


def test_number_of_empty_in_flight_messages_is_bounded() -> None:
    book = ConnectionTable()
    taken = sum(book.admit(str(number % 10_000), 1) for number in range(100_000))
    assert taken <= MAX_IN_FLIGHT_BYTES // MESSAGE_OVERHEAD_BYTES


def test_nodes_own_messages_are_admitted_at_capacity() -> None:
    book = ConnectionTable()
    for number in range(1_000):
        book.admit(str(number % 200), SIZE)
    assert not book.admit("late", SIZE)
    assert book.admit("", 400)


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 5), st.integers(1, 9 << 20)), max_size=200))
def test_in_flight_bytes_equal_sum_of_charges(steps: list[tuple[bool, int, int]]) -> None:
    book = ConnectionTable()
    held: list[tuple[str, int]] = []
    for admits, number, size in steps:
        if admits and book.admit(str(number), size):
            held.append((str(number), size))
        elif not admits and held:
            book.release(*held.pop(number % len(held)))
        charged = sum(size + MESSAGE_OVERHEAD_BYTES for _, size in held)
        assert book.in_flight_bytes == charged <= MAX_IN_FLIGHT_BYTES
    while held:
        book.release(*held.pop())
    assert (book.in_flight_bytes, len(book)) == (0, 0)


def test_call_slots_remain_for_new_connection() -> None:
    calls = new_capacities()[Pool.CALLS]
    for _ in range(MAX_OPEN_CALLS):
        for number in range(50):
            calls.try_acquire(str(number))
    assert calls.taken < MAX_OPEN_CALLS
    assert calls.try_acquire("newcomer")
    calls.release("newcomer")
    for number in range(50):
        while str(number) in calls.holders:
            calls.release(str(number))
    assert (calls.taken, len(calls.holders)) == (0, 0)


def test_one_host_gets_at_most_half_of_free_call_slots() -> None:
    book = ConnectionTable()
    calls = book.capacities[Pool.CALLS]
    many = [f"ipv4:192.0.2.1:{port}" for port in range(5_000)]
    assert sum(map(calls.try_acquire, many)) == MAX_OPEN_CALLS // 2
    assert sum(book.admit(each, SIZE) for each in many) <= MAX_IN_FLIGHT_BYTES // SIZE // 2
    other = "ipv4:192.0.2.2:1"
    assert sum(calls.try_acquire(other) for _ in many) == MAX_OPEN_CALLS // 4
    assert sum(book.admit(other, SIZE) for _ in many) >= MAX_IN_FLIGHT_BYTES // SIZE // 5
    calls.release(many[0])
    assert calls.try_acquire(other), "what one gives back is free for all"


def test_a_host_that_leaks_connections_leaves_room_for_a_busy_load_balancer() -> None:
    pool = new_capacities()[Pool.CONNECTIONS]
    pool.size = 1_000

    def granted(host: str, count: int) -> int:
        return sum(pool.try_acquire(connection_name(host, 1)) for _ in range(count))

    assert granted("192.0.2.1", 250) == 250
    assert granted("192.0.2.2", 1_000) == 600
    assert granted("192.0.2.1", 50) == 50


def test_a_connection_from_a_reused_port_is_not_blocked() -> None:
    book = ConnectionTable()
    book.penalize(forger := connection_name("192.0.2.1", 5_000), 1, bar=True)
    assert book.is_blocked(forger)
    assert not book.is_blocked(connection_name("192.0.2.1", 5_000))


@pytest.mark.parametrize(
    ("connection", "host"),
    [
        ("ipv4:192.0.2.1:5000", "ipv4:192.0.2.1"),
        ("ipv6:%5B2001:db8::1%5D:5000", "ipv6:2001:0db8:0000:0000"),
        ("ipv6:[2001:db8:0:0:ffff::2%25eth0]:1", "ipv6:2001:0db8:0000:0000"),
        ("ipv6:%5B::ffff:192.0.2.1%5D:5000", "ipv4:192.0.2.1"),
        ("unix:/run/node", "unix"),
        ("unix:", "unix"),
        ("", ""),
    ],
)
def test_host_is_parsed_from_connection_address(connection: str, host: str) -> None:
    assert parse_host(connection) == host


def test_strikes_escalate_to_ban_and_then_expire() -> None:
    now_s = 0.0
    book = ConnectionTable(lambda: now_s)
    assert book.reputation("a") is Reputation.NEW
    book.mark_trusted("a")
    assert book.reputation("a") is Reputation.KNOWN
    for _ in range(MAX_STRIKES):
        assert not book.is_blocked("a")
        book.penalize("a", 1)
        book.mark_trusted("a")
        assert book.reputation("a") in (Reputation.SUSPECT, Reputation.BARRED)
    assert book.is_blocked("a")
    assert book.reputation("b") is Reputation.NEW
    now_s = STRIKES_FORGOTTEN_S + 1
    assert book.reputation("a") is Reputation.NEW


def test_bad_signature_burst_or_failed_sample_bans_connection() -> None:
    book = ConnectionTable()
    book.penalize("a", MAX_BAD_SIGNATURES)
    assert book.is_blocked("a")
    book.penalize("b", 8, bar=True)
    assert book.is_blocked("b")


def test_number_of_tracked_connections_is_bounded() -> None:
    book = ConnectionTable()
    for number in range(100):
        assert book.admit(str(number), 10)
        book.release(str(number), 10)
    assert len(book) == 0
    for number in range(MAX_TRACKED_CONNECTIONS + 10):
        book.penalize(str(number), 1)
    assert len(book) <= MAX_TRACKED_CONNECTIONS
    assert book.reputation("0") is Reputation.NEW, "the oldest is forgotten first"
