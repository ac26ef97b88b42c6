"""Fetches and installs the TLS certificates of running nodes.

A node presents its certificate to any client, and accepts a newer one from any client if a trusted
CA signed it (tallystick_node/admin/certificate_updates.py). The holder of the CA key can therefore
renew all nodes remotely.
"""

import ssl
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.x509.oid import NameOID

from tallystick_admin import pki
from tallystick_admin.agreed_membership import agreed_membership
from tallystick_admin.errors import ClusterError
from tallystick_admin.node_status import DIRECT, POLL_S
from tallystick_cli.support.operators.providers import is_provider_name
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.membership import Member
from tallystick_node.peers.certificates import is_valid_certificate
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2

_OFFER: Final = f"/{wire.SERVICE}/OfferCertificates"
_ANSWER_TIMEOUT_S: Final = 5.0
# A node trusts a new CA only after a majority of the nodes has signed the change.
_NAMED_WITHIN_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class Nodes:
    """A ledger's nodes and the CA certificates used to connect to them."""

    ca_pem: bytes
    members: tuple[Member, ...]

    @classmethod
    def find(cls, genesis: Genesis, ca_pem: bytes, endpoints: Sequence[str]) -> "Nodes":
        """Looks up the current membership. Raises the same errors as `agreed_membership`."""
        return cls(ca_pem, tuple(agreed_membership(genesis, ca_pem, endpoints).members.values()))

    def fetch_certificate(self, member: Member) -> bytes:
        """Fetches a node's TLS certificate as PEM, and verifies its key and issuer.

        Raises:
            ClusterError: The node is unreachable, or its certificate is not the expected one.
        """
        host, _, port = member.client_address.rpartition(":")
        try:
            shown = ssl.get_server_certificate(
                (host.strip("[]"), int(port)), timeout=_ANSWER_TIMEOUT_S
            ).encode("ascii")
        except (OSError, ValueError) as error:
            raise ClusterError(f"node {member.raft_id} is unreachable") from error
        if pki.transport_identity(shown) != member.transport_identity:
            raise ClusterError(
                f"the server at {member.client_address} presented an unexpected TLS key"
            )
        # Otherwise a node could list other nodes' hosts and get a renewed certificate for them.
        if not is_valid_certificate(shown, member.transport_identity, self.ca_pem):
            raise ClusterError(
                f"the certificate of node {member.raft_id} is not signed by a trusted CA"
            )
        return shown

    def offer(
        self, member: Member, certificates: Sequence[bytes], within_s: float = _NAMED_WITHIN_S
    ) -> None:
        """Sends PEM certificates to a node and waits until it has installed all of them.

        Raises:
            ClusterError: The node is unreachable or rejects a certificate.
        """
        offered = [ssl.PEM_cert_to_DER_cert(each.decode("ascii")) for each in certificates]
        request = ledger_pb2.OfferCertificatesRequest(certificates=offered).SerializeToString()
        deadline_s = time.monotonic() + within_s
        while self._offer(member, request) < len(offered):
            if time.monotonic() > deadline_s:
                raise ClusterError(f"node {member.raft_id} did not accept the certificate")
            time.sleep(POLL_S)

    def _offer(self, member: Member, request: bytes) -> int:
        credentials = grpc.ssl_channel_credentials(self.ca_pem)
        with grpc.secure_channel(member.client_address, credentials, options=DIRECT) as channel:
            call: grpc.UnaryUnaryMultiCallable[bytes, ledger_pb2.OfferCertificatesResponse]
            call = channel.unary_unary(
                _OFFER, response_deserializer=ledger_pb2.OfferCertificatesResponse.FromString
            )
            try:
                return int(call(request, timeout=_ANSWER_TIMEOUT_S).taken)
            except grpc.RpcError as error:
                raise ClusterError(f"node {member.raft_id} is unreachable") from error


def parse_ca_bundle(pem: bytes) -> list[x509.Certificate]:
    """Parses the certificates in a PEM bundle, raising `CommandFailed` if invalid."""
    try:
        return x509.load_pem_x509_certificates(pem)
    except ValueError as error:
        raise CommandFailed("No valid PEM certificate was found in the file.") from error


@dataclass(frozen=True, slots=True)
class ListedAuthority:
    """A CA's certificate. `holder` is the provider that it names as its holder, or empty."""

    certificate: x509.Certificate
    fingerprint: bytes
    holder: str


def authorities_in(pem: bytes) -> list[ListedAuthority]:
    """Describes the CAs in a PEM bundle, raising `CommandFailed` if it is invalid."""
    found = []
    for each in parse_ca_bundle(pem):
        names = (
            str(x.value) for x in each.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)
        )
        holder = next(filter(is_provider_name, names), "")
        found.append(ListedAuthority(each, each.fingerprint(SHA256()), holder))
    return found
