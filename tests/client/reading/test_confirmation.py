"""An envelope counts as unpaid only if two nodes say so, and no node could still commit it."""

from grpc import StatusCode
from tests.client.outcomes import outcome, summary

import tallystick as ts
from tallystick.transport.nodes import GET_ENVELOPE, GET_STATUS
from tallystick_ledger.codes import Code
from tallystick_proto.v1.ledger_pb2 import GetEnvelopeResponse, GetStatusResponse

DOWN, DENIED = StatusCode.UNAVAILABLE, StatusCode.PERMISSION_DENIED


def at(time_ns):
    return GetStatusResponse(log_time_ns=time_ns)


async def test_too_late_is_confirmed_only_by_another_nodes_log_time(network, market):
    stored, late = market.payment(5), ts.TooLate(Code.TOO_LATE)
    confirm, end_ns = market.client._connection.confirmer.confirm_outcome, stored.valid_until_ns
    market.cluster.clock.advance_s(61)

    def commit_first(_):
        market.cluster.clock.advance_s(-2)
        market.cluster.ledger.commit([stored.envelope])
        return at(end_ns + 1)

    for lookups, status, expected in (
        ((None, DOWN), at(end_ns + 1), "TooLate"),
        ((None, DOWN), at(end_ns), "NoneType"),
        ((None, DOWN), DOWN, "NoneType"),
        ((DOWN, DOWN), at(end_ns + 1), "NoneType"),
        ((None, DENIED), at(end_ns), "NoneType"),
        ((DENIED, DENIED), DOWN, "TooLate"),  # the key's scope cannot read envelopes
        ((StatusCode.UNAUTHENTICATED, DOWN), DOWN, "TooLate?"),
        ((None, DOWN), commit_first, "NoneType"),
        ((None, None), DOWN, "Receipt"),
    ):
        network.script(GET_ENVELOPE, None, *lookups)
        network.script(GET_STATUS, at(end_ns + 1), status)
        found = await confirm(stored, late, market.cluster.endpoints[0])
        assert summary(found) == expected, (lookups, status)


async def test_one_node_cannot_resolve_a_payment_as_unpaid(network, market):
    paid, refused = market.payment(5), market.payment(10**7)
    receipt, _ = await market.client.submit_many([paid, refused])
    other = GetEnvelopeResponse(
        presence="FOUND", envelope=refused.envelope, first_sequence=99, results=bytes(16)
    )
    for lie in (other, GetEnvelopeResponse(presence="NEVER"), StatusCode.UNIMPLEMENTED):
        network.script(GET_ENVELOPE, lie)
        assert (await market.client.resolve(paid)).receipt == receipt
    network.script(GET_ENVELOPE, None, DOWN, DOWN)
    assert summary(await outcome(market.client.resolve(refused))) == "ConnectionFailed"


async def test_the_client_follows_the_time_that_a_majority_has_reached(network, market):
    now_ns, day_ns = market.cluster.clock(), 86_400 * 10**9
    for days, ahead in (((9, 0, 0), 0), ((9, 2, 5), 5), ((1, 1, 1), 5), ((400, 400, 400), 0)):
        network.script(GET_STATUS, *(at(now_ns + each * day_ns) for each in days))
        await market.client._connection.confirmer.refresh_time()
        assert market.client._connection.time_in(0) == now_ns + ahead * day_ns
