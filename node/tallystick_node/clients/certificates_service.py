"""The OfferCertificates RPC, which delivers renewed TLS certificates to a node.

See admin/certificate_updates.py.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass

import grpc

from tallystick_node.admin.certificate_updates import CertificateUpdates
from tallystick_node.capacities import parse_host
from tallystick_node.clients.authentication import Caller, RawContext, abort
from tallystick_node.clients.read_service import ReadService, Work
from tallystick_node.limits import MAX_CERTIFICATE_BYTES, MAX_OFFERED_CERTIFICATES
from tallystick_node.reading.proofs import Proofs
from tallystick_proto.v1 import ledger_pb2 as pb


@dataclass(frozen=True, kw_only=True)
class CertificatesService(ReadService):
    """Implements the OfferCertificates RPC.

    Attributes:
        offers: Validates and installs certificates.
        proofs: Provides a thread with a fair queue per host, as the RPC is unauthenticated.
        named: Returns the SHA-256 hashes of the CAs that operators have approved, oldest first.
    """

    offers: CertificateUpdates
    proofs: Proofs
    named: Callable[[], Collection[bytes]]

    def methods(self) -> dict[str, Work]:
        return {"OfferCertificates": self.offer_certificates}

    async def offer_certificates(
        self, request: pb.OfferCertificatesRequest, caller: Caller, context: RawContext
    ) -> pb.OfferCertificatesResponse:
        """Installs the valid offered certificates and returns how many are in use."""
        del caller
        offered = list(request.certificates)
        is_large = any(len(each) > MAX_CERTIFICATE_BYTES for each in offered)
        if is_large or len(offered) > MAX_OFFERED_CERTIFICATES:
            why = (
                f"expected at most {MAX_OFFERED_CERTIFICATES} certificates of at most "
                f"{MAX_CERTIFICATE_BYTES} bytes each"
            )
            await abort(context, grpc.StatusCode.INVALID_ARGUMENT, why)
        try:
            named, host = self.named(), parse_host(context.peer())
            taken = await self.proofs.run(host, lambda: self.offers.install(offered, named))
        except OSError as error:
            await abort(
                context, grpc.StatusCode.UNAVAILABLE, f"failed to save the certificates: {error}"
            )
        return pb.OfferCertificatesResponse(taken=taken)
