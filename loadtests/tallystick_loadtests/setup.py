"""Submits a benchmark's setup envelopes to a cluster or a kernel."""

import time
from collections.abc import Iterable, Iterator

import grpc
from tallystick_core import Kernel, build_block

from tallystick_admin.errors import ClusterError
from tallystick_cluster.funded_principals import Plan, plan_population
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import node_states
from tallystick_cluster.raw_submission import submit_all
from tallystick_ledger.limits import MAX_ENVELOPE_BYTES
from tallystick_loadtests.connection import TargetCluster
from tallystick_loadtests.errors import SetupFailedError
from tallystick_loadtests.response_counts import header_digests


def leader_first(layout: ClusterLayout) -> list[str]:
    states = [state for state in node_states(layout) if state.status is not None]
    leading = [state.address for state in states if state.status and state.status.role == "leader"]
    return leading + [address for address in layout.endpoints if address not in leading]


def cluster_target(layout: ClusterLayout) -> TargetCluster:
    return TargetCluster(tuple(leader_first(layout)), layout.ca_pem, layout.genesis)


def populate(layout: ClusterLayout, *, parties: int, accounts_each: int) -> Plan:
    """Creates funded parties and accounts on a cluster and returns their plan."""
    owner = (layout.ledger_id, layout.operator_key)
    plan = plan_population(*owner, parties=parties, accounts_each=accounts_each)
    submit_plan(layout, plan)
    return plan


def submit_plan(layout: ClusterLayout, plan: Plan) -> None:
    """Submits the envelopes that create a benchmark's test data, one group at a time.

    Raises:
        SetupFailedError: A record was rejected, or the cluster is unreachable.
    """
    submit_messages(layout, (message for group in plan.groups for message in pack_messages(group)))


def submit_messages(layout: ClusterLayout, messages: Iterable[bytes]) -> None:
    """Submits messages to the leader one at a time and requires every record to succeed.

    Raises:
        SetupFailedError: A record was rejected, or the cluster is unreachable.
    """
    try:
        submit_all(layout, messages)
    except (ClusterError, grpc.RpcError) as error:
        raise SetupFailedError(f"benchmark setup failed: {error}") from error


def pack_messages(envelopes: Iterable[bytes]) -> Iterator[bytes]:
    """Concatenates envelopes into messages of at most 1 MiB."""
    message = bytearray()
    for envelope in envelopes:
        if message and len(message) + len(envelope) > MAX_ENVELOPE_BYTES:
            yield bytes(message)
            message.clear()
        message += envelope
    if message:
        yield bytes(message)


def apply_plan(kernel: Kernel, plan: Plan) -> None:
    for message in (message for group in plan.groups for message in pack_messages(group)):
        kernel.apply(next_block(kernel, message, time.time_ns()))


def next_block(kernel: Kernel, message: bytes, now_ns: int) -> bytes:
    """Builds the block that continues a kernel's log with one message."""
    envelopes, status = len(header_digests(message)), kernel.status()
    return build_block(
        [message],
        timestamp_ns=max(now_ns, status.min_next_timestamp_ns),
        first_sequence=status.next_sequence,
        rules_version=status.rules_version,
        envelope_count=envelopes,
        record_count=(len(message) - 256 * envelopes) // 128,
    )
