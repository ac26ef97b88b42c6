"""Generates random transfers against a local cluster, for demos and tests.

`setup_traffic` registers funded principals on a running cluster, and `RandomTransfers.envelope`
creates one transfer at a time. Parties and amounts come from the caller's random generator. IDs and
nonces use system randomness, because they must never repeat.
"""

import os
import random
import statistics
import time
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final, TypeAlias

import grpc
from grpc import aio

from tallystick.keys.keyfile import Signer
from tallystick_admin.errors import ClusterError
from tallystick_admin.node_status import DIRECT
from tallystick_cluster.funded_principals import fresh_id, plan_population, sign_envelope
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import node_states
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import HEADER
from tallystick_ledger.ids import (
    AccountId,
    Amount,
    LedgerId,
    PrincipalId,
    UnitId,
)
from tallystick_ledger.limits import NONCE_BYTES
from tallystick_ledger.records import (
    Transfer,
)
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.transport import wire

PARTIES: Final = 8
MAX_TRANSFER: Final = 1_000
Submit: TypeAlias = "grpc.UnaryUnaryMultiCallable[bytes, wire.SubmitResponse]"
AsyncSubmit: TypeAlias = "aio.UnaryUnaryMultiCallable[bytes, wire.SubmitResponse]"
_CODECS: Final = (wire.encode_submit_request, wire.decode_submit_response)

SETUP_TIMEOUT_S: Final = 30.0
LEADER_POLL_S: Final = 0.1
# Codes with no final outcome: resend the same bytes to the current leader.
UNDECIDED: Final = frozenset({Code.NOT_LEADER, Code.UNAVAILABLE, Code.OVERLOADED})
OUTCOME_BYTES: Final = 32
# The signer's public key in an envelope's header.
SIGNER: Final = HEADER.slice_of("signer")


@dataclass(frozen=True, slots=True)
class Party:
    key: SigningKey
    principal: PrincipalId
    account: AccountId


@dataclass(frozen=True, slots=True)
class RandomTransfers:
    """A set of funded parties that make random transfers to each other."""

    ledger_id: LedgerId
    unit: UnitId
    parties: tuple[Party, ...]

    def party_of(self, key: bytes) -> Party:
        return next(party for party in self.parties if party.key.public_key == key)

    def signer_of(self, envelope: bytes) -> Signer:
        party = self.party_of(envelope[SIGNER])
        return Signer(party.key, party.principal)

    def envelope(self, generator: random.Random) -> bytes:
        """Returns a signed envelope with one random transfer between two parties."""
        payer, payee = generator.sample(self.parties, 2)
        amount = Amount(generator.randint(1, MAX_TRANSFER))
        record = Transfer(payer.account, payee.account, amount).encode(os.urandom(NONCE_BYTES))
        return sign_envelope(self.ledger_id, payer.key, fresh_id(), record)


def setup_traffic(layout: ClusterLayout) -> RandomTransfers:
    """Creates a unit and `PARTIES` funded parties on the cluster.

    Raises:
        ClusterError: A record was rejected, or there is no leader.
    """
    ledger_id = layout.ledger_id
    plan = plan_population(ledger_id, layout.operator_key, parties=PARTIES, accounts_each=1)
    submit_all(layout, (b"".join(group) for group in plan.groups))
    parties = tuple(
        Party(SigningKey(each.seed), each.principal, *each.account_ids)
        for each in plan.population.parties
    )
    return RandomTransfers(ledger_id, plan.unit, parties)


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


def quantiles(latencies_ms: list[float]) -> dict[str, float]:
    """Returns the p50, p99, p99.9 and maximum of the latencies, in milliseconds.

    All values are 0 if the list is empty.
    """
    if len(latencies_ms) < 2:
        only = latencies_ms[0] if latencies_ms else 0.0
        return dict.fromkeys(("p50", "p99", "p99_9", "max"), round(only, 2))
    cuts = statistics.quantiles(latencies_ms, n=1000, method="inclusive")
    return {
        "p50": round(cuts[499], 2),
        "p99": round(cuts[989], 2),
        "p99_9": round(cuts[998], 2),
        "max": round(max(latencies_ms), 2),
    }
