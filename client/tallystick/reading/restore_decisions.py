"""Verifies the restore decisions that nodes send, against all that the client knows (ADR 0031)."""

from tallystick.errors import ConnectionFailed, ProtocolError
from tallystick.reading.membership import MembershipTracker
from tallystick_ledger.errors import ProofError, UnknownNodesError
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.restore import ProvedDecision, Restoration
from tallystick_ledger.proofs.signed_notes import Note


class DecisionVerifier:
    """Remembers the newest operator proof, so that a node cannot withhold it later."""

    def __init__(self, members: MembershipTracker) -> None:
        self._members = members
        self._verified: tuple[Note, ...] = ()
        self._newest_proved: Note | None = None

    async def verify(self, encoded: bytes) -> tuple[Note, ...]:
        """Returns the decisions in a node's response, oldest first.

        Raises:
            ProtocolError: A decision is invalid.
            ConnectionFailed: No node has sent the membership changes that a decision needs.
            ConfigurationError: The client was not given the genesis.
        """
        try:
            notes = restore.parse_all(encoded.decode())
            if notes and notes != self._verified:
                await self._check(notes)
                self._verified = notes
        except UnknownNodesError as error:
            raise ConnectionFailed(
                f"Cannot verify the ledger's restore decision yet: {error}.",
                advice="Try again when all nodes are running.",
            ) from error
        except (ProofError, UnicodeDecodeError) as error:
            raise ProtocolError(f"A node returned an invalid restore decision: {error}.") from error
        return notes

    async def _check(self, notes: tuple[Note, ...]) -> None:
        proved = [each for each in notes if isinstance(each, ProvedDecision)]
        # With an outdated membership, former nodes could attest the operators.
        history = await self._members.refresh() if proved else self._members.history
        restore.check_all(notes, history.genesis, history)
        if (known := self._newest_proved) is not None:
            if _time_ns(notes[-1]) < _time_ns(known):
                return  # from a stale replica, which the reader notices by the restore epoch
            restore.check_not_superseded(notes[-1], history.genesis, known)
        candidates = [*filter(None, [known]), *proved]
        self._newest_proved = max(candidates, key=_time_ns, default=None)


def _time_ns(note: Note) -> int:
    return Restoration.parse(note.text).time_ns
