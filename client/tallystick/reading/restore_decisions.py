"""Verifies the restore decisions that nodes send, against all that the client knows (ADR 0031)."""

from tallystick.errors import ConnectionFailed, ProtocolError
from tallystick.reading.membership import MembershipTracker
from tallystick_ledger.errors import ProofError, UnknownNodesError
from tallystick_ledger.governance import restore
from tallystick_ledger.governance.restore import ProvedDecision
from tallystick_ledger.proofs.signed_notes import Note


class DecisionVerifier:
    """Remembers the newest operator proof, so that a node cannot withhold it later."""

    def __init__(self, members: MembershipTracker) -> None:
        self._members = members
        self._verified: tuple[Note, ...] = ()
        self._proved: tuple[Note, ...] = ()  # the chain that ends with the newest proof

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
        history = self._members.history
        signed = [restore.check_signatures(each, history.genesis) for each in notes]
        if any(each.proved or each.nodes for each in signed):
            history = await self._members.refresh()  # or former nodes would count
        restore.check_all(notes, history.genesis, history)
        known = {each.text for each in self._proved}
        new = [each for each in notes if each.text not in known]
        for note in new if self._proved else ():
            restore.check_not_superseded(note, history.genesis, self._proved[-1])
            if isinstance(note, ProvedDecision):
                break  # `check_all` has compared the later decisions with this one
        if proved := [each for each in new if isinstance(each, ProvedDecision)]:
            self._proved = notes[: notes.index(proved[-1]) + 1]
