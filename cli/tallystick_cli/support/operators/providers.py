"""Names providers after their nodes: `provider-2` runs node 2.

The ledger does not record who runs a node, so the names come from the proofs next to the profile
(provider_proofs.py). For a provider without one, the order of the ledger's records gives a hint.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, Self

from tallystick.errors import AccessDenied, ConfigurationError, TallystickError
from tallystick.reading.powers import Powers
from tallystick_cli.support.keyring import key_name
from tallystick_cli.support.operators.provider_proofs import ProviderProof, read_proofs
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import PrincipalId, operator_principal
from tallystick_ledger.rules import FIRST, Rules
from tallystick_ledger.state_rows import KeyRow

_READ_WITHIN_S: Final = 5.0
_NAME: Final = re.compile(r"provider-([1-9][0-9]{0,4})")


def provider_name(raft_id: int) -> str:
    return f"provider-{raft_id}"


def is_provider_name(text: str) -> bool:
    return _NAME.fullmatch(text) is not None


def provider_number(text: str) -> int | None:
    found = _NAME.fullmatch(text)
    return int(found[1]) if found else None


@dataclass(frozen=True, slots=True)
class Providers:
    """The ledger's powers, and the operator of each node as far as it is known.

    Attributes:
        opened: The command's session.
        powers: None if they could not be read.
        proofs: The profile's proofs that are about this ledger's nodes.
        operator_of: The operator of each node, by a proof or else by the ledger's hint.
        problem: Why the powers could not be read with a key that may read them, or empty.
    """

    opened: Session
    powers: Powers | None
    proofs: Sequence[ProviderProof]
    operator_of: Mapping[int, PrincipalId]
    problem: str = ""

    @classmethod
    def read(cls, opened: Session) -> Self:
        """Reads the powers if possible. A revocation must not depend on a second node."""
        try:
            return cls.of(opened, opened.client.orders.powers(deadline_s=_READ_WITHIN_S))
        except (AccessDenied, ConfigurationError):
            return cls.of(opened, None)
        except TallystickError as error:
            return replace(cls.of(opened, None), problem=error.details)

    @classmethod
    def of(cls, opened: Session, powers: Powers | None) -> Self:
        genesis = opened.client.genesis
        if genesis is None:
            return cls(opened, powers, (), {})
        founders = Membership.from_genesis(genesis).members
        node_keys: dict[int, Collection[bytes]] = {x: [y.ledger_key] for x, y in founders.items()}
        node_keys |= {} if powers is None else powers.node_keys
        saved = try_read(lambda: read_proofs(opened.directory), [])
        proofs = [each for each in saved if each.ledger_key in node_keys.get(each.raft_id, ())]
        if powers is not None:  # a node could name a decoy, so that its removal misses its operator
            proofs = [x for x in proofs if x.operator(genesis) in powers.ever_in_office]
        proved = {each.raft_id: each.operator(genesis) for each in reversed(proofs)}
        hints = {} if powers is None else powers.joined_with
        hinted = {raft_id: each for raft_id, each in hints.items() if each not in proved.values()}
        return cls(opened, powers, proofs, hinted | proved)

    @property
    def keys(self) -> tuple[KeyRow, ...]:
        """The operators' active keys, or none if they could not be read."""
        return () if self.powers is None else self.powers.keys

    def rules_in_force(self) -> Rules:
        """Reads the ledger's rules. If that fails, returns the first, which need most warnings."""
        status = try_read(lambda: self.opened.client.status(deadline_s=_READ_WITHIN_S), None)
        return Rules.of(FIRST if status is None else status.rules_version)

    def name(self, principal: PrincipalId) -> str:
        """Returns a name for an operator that `--principal` accepts."""
        for raft_id, each in self.operator_of.items():
            if each == principal:
                return provider_name(raft_id)
        name = self.opened.book.principal_name(principal)
        return principal.hex() if is_provider_name(name) else name

    def label(self, principal: PrincipalId) -> str:
        """Like `name`, but prefers a founder's local key file to an ID."""
        name, client = self.name(principal), self.opened.client
        founders = () if client.genesis is None else client.genesis.operators
        for position, key in enumerate(founders):
            is_own = operator_principal(client.ledger_id, position) == principal
            local = key_name(self.opened.directory, key) if is_own else key.hex()
            if name == principal.hex() and local != key.hex():
                return local
        return name

    def principal(self, text: str) -> PrincipalId:
        """Returns the operator that has this name or ID, or raises `InvalidArgument`."""
        return self.operator_of.get(provider_number(text) or 0) or self.opened.book.principal(text)
