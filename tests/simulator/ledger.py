"""The initial ledger for simulations, with its keys, accounts and balances.

The SDK creates it once for each node count, on healthy simulated nodes. Their disks are then
copied, so each simulation starts from that state. All keys are fixed.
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
    """Creates a temporary directory, on an in-memory file system if available."""
    return Path(tempfile.mkdtemp(dir=_MEMORY if _MEMORY.is_dir() else None))


def _seed(*name: object) -> bytes:
    return sha256(repr(name).encode()).digest()


@dataclass(frozen=True, slots=True)
class Party:
    """A principal with an account."""

    signer: Signer
    account: AccountId


@dataclass(frozen=True, slots=True)
class Ledger:
    """A ledger's genesis, nodes and operator.

    Attributes:
        genesis: The ledger's genesis.
        identities: The nodes, by Raft id.
        operator: The only operator's key.
        voters: Raft ids of the initial nodes. The others may join later.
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
        """Whether more nodes can join."""
        return len(self.identities) > len(self.voters)


@dataclass(frozen=True, slots=True)
class Founded:
    """A ledger with funded accounts.

    Attributes:
        parties: The payers and payees.
        unit: The unit of their payments.
        images: The nodes' disks, by Raft id.
        files: The other files in the nodes' directories.
        ended_s: The simulated time at which setup finished.
    """

    ledger: Ledger
    parties: tuple[Party, ...]
    unit: UnitId
    images: dict[int, Image]
    files: dict[int, Path]
    ended_s: float


@cache
def make_ledger(node_count: int, newcomers: int = 0, rules_version: int = 1) -> Ledger:
    """Creates a genesis with fixed keys. It lists future nodes too, so their keys are known."""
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
        rules_version=rules_version,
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
    """Copies a node's files and recreates the marker that identifies an original directory."""
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("ORIGINAL*"))
