"""Submits signed messages to a local cluster over gRPC, without the SDK."""

import time
from collections.abc import Iterable
from contextlib import ExitStack
from typing import Final, TypeAlias

import grpc
from grpc import aio

from tallystick_admin.errors import ClusterError
from tallystick_admin.node_status import DIRECT
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import node_states
from tallystick_ledger.codes import Code
from tallystick_proto.transport import wire

Submit: TypeAlias = "grpc.UnaryUnaryMultiCallable[bytes, wire.SubmitResponse]"
AsyncSubmit: TypeAlias = "aio.UnaryUnaryMultiCallable[bytes, wire.SubmitResponse]"
_CODECS: Final = (wire.encode_submit_request, wire.decode_submit_response)

SETUP_TIMEOUT_S: Final = 30.0
LEADER_POLL_S: Final = 0.1
# Codes with no final outcome: resend the same bytes to the current leader.
UNDECIDED: Final = frozenset({Code.NOT_LEADER, Code.UNAVAILABLE, Code.OVERLOADED})
OUTCOME_BYTES: Final = 32


def submitter(channel: grpc.Channel) -> Submit:
    return channel.unary_unary(wire.SUBMIT_METHOD, *_CODECS)


def async_submitter(channel: aio.Channel) -> AsyncSubmit:
    call: AsyncSubmit = channel.unary_unary(wire.SUBMIT_METHOD, *_CODECS)
    return call


def submit_all(layout: ClusterLayout, messages: Iterable[bytes]) -> None:
    """Submits messages to the leader in order, and raises unless all succeed.

    If the leader changes, the same bytes are resent to the new leader.

    Raises:
        ClusterError: A record was rejected, or no leader was found in time.
        grpc.RpcError: The leader did not respond.
    """
    with ExitStack() as channels:
        submit: Submit | None = None
        for message in messages:
            deadline_s = time.monotonic() + SETUP_TIMEOUT_S
            success = {Code.OK}
            while True:
                submit = submit or _submit_of_leader(layout, channels)
                answer = submit(message, timeout=SETUP_TIMEOUT_S) if submit else None
                if answer is not None and not (codes := status_codes(answer)) & UNDECIDED:
                    break
                if time.monotonic() > deadline_s:
                    raise ClusterError("timed out waiting for a leader to accept the setup records")
                submit = None
                success = {Code.OK, Code.DUPLICATE}  # the previous leader may have committed it
                time.sleep(LEADER_POLL_S)
            if not codes <= success or any(answer.results):
                names = ", ".join(sorted(code.name for code in codes))
                results = answer.results[:64].hex()
                raise ClusterError(
                    f"the ledger rejected the setup records: {names}, results {results}"
                )


def status_codes(answer: wire.SubmitResponse) -> set[Code]:
    outcomes = answer.outcomes
    found = {outcomes[at : at + 2] for at in range(0, len(outcomes), OUTCOME_BYTES)}
    return {Code(int.from_bytes(code, "little")) for code in found}


def _submit_of_leader(layout: ClusterLayout, channels: ExitStack) -> "Submit | None":
    """Returns a Submit stub for the current leader, or None if there is no leader."""
    for state in node_states(layout):
        if state.status is not None and state.status.role == "leader":
            credentials = grpc.ssl_channel_credentials(layout.ca_pem)
            channel = grpc.secure_channel(state.address, credentials, options=DIRECT)
            return submitter(channels.enter_context(channel))
    return None
