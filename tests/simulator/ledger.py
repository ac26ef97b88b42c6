"""The ledger that simulations begin with: who has which keys, accounts and money.

It is made once for each number of nodes, by the SDK, on simulated nodes that are well. Then their
disks are copied, so that a simulation begins where that one ended. All keys are fixed.
"""

import shutil
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Final

from tests.simulator.disk import Image

from tallystick import Signer
from tallystick_ledger.genesis import Genesis, GenesisNode
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import AccountId, UnitId
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.peers.identity import NodeIdentity

PARTIES: Final = 4
FUNDS: Final = 10**12
_MEMORY: Final = Path("/dev/shm")


def scratch() -> Path:
    """A new directory, in memory where there is such a thing."""
    return Path(tempfile.mkdtemp(dir=_MEMORY if _MEMORY.is_dir() else None))


def _seed(*name: object) -> bytes:
    return sha256(repr(name).encode()).digest()


@dataclass(frozen=True, slots=True)
class Party:
    """Somebody with an account."""

    signer: Signer
    account: AccountId


@dataclass(frozen=True, slots=True)
class Ledger:
    """Who is there before anything happens.

    Attributes:
        genesis: Of the ledger.
        identities: The nodes, by Raft id.
        operator: Its only one.
        voters: Raft ids of the nodes that it begins with; the others may join later.
    """

    genesis: Genesis
    identities: dict[int, NodeIdentity]
    operator: SigningKey
    voters: tuple[int, ...]

    @property
    def raft_ids(self) -> Sequence[int]:
        return tuple(self.identities)

    @property
    def may_grow(self) -> bool:
        """Whether there are nodes that can join."""
        return len(self.identities) > len(self.voters)


@dataclass(frozen=True, slots=True)
class Founded:
    """A ledger with money.

    Attributes:
        parties: Who pays whom.
        unit: What they pay with.
        images: The nodes' disks, by Raft id.
        files: What else is in their directories.
        ended_s: When it was made.
    """

    ledger: Ledger
    parties: tuple[Party, ...]
    unit: UnitId
    images: dict[int, Image]
    files: dict[int, Path]
    ended_s: float


@cache
def make_ledger(node_count: int, newcomers: int = 0) -> Ledger:
    """A genesis with fixed keys. Newcomers stand in it, too, so that their keys are known."""
    operator = SigningKey(_seed("operator"))
    raft_ids = range(1, node_count + newcomers + 1)
    nodes = tuple(
        GenesisNode(
            raft_id=raft_id,
            transport_identity=_seed("transport", raft_id),
            ledger_key=SigningKey(_seed("ledger", raft_id)).public_key,
            cosigner_key=SigningKey(_seed("cosigner", raft_id)).public_key,
        )
        for raft_id in raft_ids
    )
    genesis = Genesis(
        random_bytes=_seed("ledger"),
        origin="simulated.example/ledger",
        operators=(operator.public_key,),
        nodes=nodes,
    )
    identities = {
        raft_id: NodeIdentity(
            raft_id=raft_id,
            genesis_bytes=genesis.encode(),
            genesis=genesis,
            ledger_id=genesis.ledger_id,
            incarnation=_seed("incarnation", raft_id)[:16],
            member=member,
            ca_pem=b"",
            certificate_pem=b"",
            certificate_path=Path("none"),
            key_pem=b"",
            ledger_seed=_seed("ledger", raft_id),
            cosigner_seed=_seed("cosigner", raft_id),
        )
        for raft_id, member in Membership.from_genesis(genesis).members.items()
    }
    return Ledger(genesis, identities, operator, tuple(raft_ids[:node_count]))


def copy_files(source: Path, target: Path) -> None:
    """Copies what is in a node's directory; what marks it as the original is made anew."""
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("ORIGINAL*"))
