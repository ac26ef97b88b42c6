"""A ledger's invitation to a new node."""

from dataclasses import replace

from tests.client.fake_node import make_genesis

from tallystick_admin import pki
from tallystick_admin.addresses import NodeAddresses
from tallystick_ledger.genesis import GenesisNode
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.signing.keys import SigningKey
from tallystick_node.admin.join import VALID_NS, JoinFile

NOW_NS = 1_790_000_000_000_000_000
AUTHORITY = pki.make_ca(now_ns=NOW_NS)
KEYS = [SigningKey(bytes([each]) * 32).public_key for each in range(101, 107)]
GENESIS = replace(
    make_genesis(),
    nodes=tuple(
        GenesisNode(each, bytes([each]) * 32, KEYS[2 * each - 2], KEYS[2 * each - 1])
        for each in (1, 2, 3)
    ),
)
FOUND = Membership.from_genesis(GENESIS)
MEMBERSHIP = replace(
    FOUND,
    members={
        each: replace(
            member, client_address=f"node{each}.example:7401", peer_address=f"10.0.0.{each}:7501"
        )
        for each, member in FOUND.members.items()
    },
)
INVITATION = JoinFile(GENESIS, 4, NOW_NS + VALID_NS, MEMBERSHIP.table, AUTHORITY.certificate_pem)
PLACE = NodeAddresses("node4.example:7401", "node4.example:7501")
