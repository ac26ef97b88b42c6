"""Nodes that call their peers, and their certificates."""

import pytest_asyncio
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from tests.node.links import Caller
from tests.node.replica_tools import Cluster

from tallystick_ledger.governance.membership import Membership
from tallystick_node.peers.handshake import Handshakes
from tallystick_node.peers.identity import NodeIdentity


def hash_of(pem: bytes) -> bytes:
    return x509.load_pem_x509_certificate(pem).fingerprint(SHA256())


@pytest_asyncio.fixture
async def cluster(tmp_path):
    made = Cluster(tmp_path)
    yield made
    await made.stop()


def a_caller(cluster, credentials, raft_id=3):
    identity = NodeIdentity.load(cluster.directory / f"node-{raft_id}", raft_id)
    proofs = Handshakes(identity, Membership.from_genesis(cluster.genesis))
    return Caller(cluster.ca.certificate_pem, credentials, cluster.directory, proofs)
