"""Small signed traffic for campaigns, and what all programs that send traffic share.

`setup_traffic` registers principals on a running cluster that pay each other, and
`Traffic.envelope` makes one envelope of one transfer at a time. Choices come from the generator
that is passed in; ids and nonces are random bytes of the system, because they must never repeat.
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
from tallystick_cluster.errors import ClusterError
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import node_states
from tallystick_cluster.node_status import DIRECT
from tallystick_cluster.population import fresh_id, plan_population, sealed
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
# Nothing is decided yet: the same bytes are sent again, to the leader at that time.
UNDECIDED: Final = frozenset({Code.NOT_LEADER, Code.UNAVAILABLE, Code.OVERLOADED})
OUTCOME_BYTES: Final = 32
# The signer's public key in an envelope's header.
SIGNER: Final = HEADER.slice_of("signer")


@dataclass(frozen=True, slots=True)
class Party:
    """A principal with one key and one account."""

    key: SigningKey
    principal: PrincipalId
    account: AccountId


@dataclass(frozen=True, slots=True)
class Traffic:
    """Payers and payees of one ledger."""

    ledger_id: LedgerId
    unit: UnitId
    parties: tuple[Party, ...]

    def party_of(self, key: bytes) -> Party:
        """The owner of a public key."""
        return next(party for party in self.parties if party.key.public_key == key)

    def signer_of(self, envelope: bytes) -> Signer:
        """The signer of an envelope."""
        party = self.party_of(envelope[SIGNER])
        return Signer(party.key, party.principal)

    def envelope(self, generator: random.Random) -> bytes:
        """One signed transfer between two parties."""
        payer, payee = generator.sample(self.parties, 2)
        amount = Amount(generator.randint(1, MAX_TRANSFER))
        record = Transfer(payer.account, payee.account, amount).encode(os.urandom(NONCE_BYTES))
        return sealed(self.ledger_id, payer.key, fresh_id(), record)


def setup_traffic(layout: ClusterLayout) -> Traffic:
    """Registers parties, a unit, accounts and money on a running cluster.

    Raises:
        ClusterError: Something was refused, or nobody leads.
    """
    ledger_id = layout.ledger_id
    plan = plan_population(ledger_id, layout.operator_key, parties=PARTIES, accounts_each=1)
    submit_all(layout, (b"".join(group) for group in plan.groups))
    parties = tuple(
        Party(SigningKey(each.seed), each.principal, *each.account_ids)
        for each in plan.population.parties
    )
    return Traffic(ledger_id, plan.unit, parties)


def submitter(channel: grpc.Channel) -> Submit:
    """Submit on a channel."""
    return channel.unary_unary(wire.SUBMIT_METHOD, *_CODECS)


def async_submitter(channel: aio.Channel) -> AsyncSubmit:
    """Submit on a channel of an event loop."""
    call: AsyncSubmit = channel.unary_unary(wire.SUBMIT_METHOD, *_CODECS)
    return call


def submit_all(layout: ClusterLayout, messages: Iterable[bytes]) -> None:
    """Submits one message after the other to the leader, and insists that every record is OK.

    When leadership moves, the same bytes go to the next leader.

    Raises:
        ClusterError: Something was refused, or nobody leads for long.
        grpc.RpcError: The leader does not answer.
    """
    with ExitStack() as channels:
        submit: Submit | None = None
        for message in messages:
            deadline_s = time.monotonic() + SETUP_TIMEOUT_S
            success = {Code.OK}
            while True:
                submit = submit or _submit_of_leader(layout, channels)
                answer = submit(message, timeout=SETUP_TIMEOUT_S) if submit else None
                if answer is not None and not (codes := codes_of(answer)) & UNDECIDED:
                    break
                if time.monotonic() > deadline_s:
                    raise ClusterError("nobody leads")
                submit = None
                success = {Code.OK, Code.DUPLICATE}  # the former leader may have ordered it
                time.sleep(LEADER_POLL_S)
            if not codes <= success or any(answer.results):
                names = ", ".join(sorted(code.name for code in codes))
                results = answer.results[:64].hex()
                raise ClusterError(f"set-up was refused: {names}, results {results}")


def codes_of(answer: wire.SubmitResponse) -> set[Code]:
    """The codes of an answer's envelopes."""
    outcomes = answer.outcomes
    found = {outcomes[at : at + 2] for at in range(0, len(outcomes), OUTCOME_BYTES)}
    return {Code(int.from_bytes(code, "little")) for code in found}


def _submit_of_leader(layout: ClusterLayout, channels: ExitStack) -> "Submit | None":
    """Submit of the node that leads; None if none does."""
    for state in node_states(layout):
        if state.status is not None and state.status.role == "leader":
            credentials = grpc.ssl_channel_credentials(layout.ca_pem)
            channel = grpc.secure_channel(state.address, credentials, options=DIRECT)
            return submitter(channels.enter_context(channel))
    return None


def quantiles(latencies_ms: list[float]) -> dict[str, float]:
    """p50, p99, p99.9 and the largest; zeros of nothing."""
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
