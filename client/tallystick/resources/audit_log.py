"""`client.trail`: what was read with AUDIT keys, and what operators signed."""

from collections.abc import AsyncGenerator

from tallystick import limits
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.reading.audit_log import OperatorAct, ReadsPage, decode_act, decode_reads
from tallystick.resources.base import Resource
from tallystick.transport.nodes import LIST_OPERATOR_ACTS, LIST_READS
from tallystick_ledger.ids import PublicKey
from tallystick_ledger.limits import ID_BYTES, KEY_BYTES
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import ledger_pb2


class Trail(Resource):
    """Reads the trail of auditors and operators, for OPERATE and AUDIT keys."""

    async def reads(
        self,
        endpoint: str,
        *,
        about: bytes | None = None,
        key: PublicKey | None = None,
        since_ns: int = 0,
        until_ns: int = 0,
        oldest_first: bool = False,
        page_size: int = limits.DEFAULT_PAGE_RECORDS,
        behind: int = 0,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> ReadsPage:
        """Lists what one node has answered to AUDIT keys. Each node knows only its own answers.

        Args:
            endpoint: The node to ask, one of `client.endpoints`.
            about: Only reads that concern this account, principal or other object, 16 bytes.
            key: Only reads with this key.
            since_ns: Ignore older reads; nanoseconds since 1970.
            until_ns: Ignore reads from then on; 0 for no end.
            oldest_first: Whether the oldest read comes first, and not the newest.
            page_size: The most reads on the page, 1 to 500.
            behind: The number of the last read on the page before; 0 for the first page.
            signer: Whose key signs the request.
            deadline_s: When to give up, seconds from now.

        Raises:
            AccessDenied: The key does not belong to an operator or auditor.
            ConnectionFailed, ProtocolError: The node did not answer.
            InvalidArgument: No request can say this.
        """
        if not 1 <= page_size <= limits.MAX_PAGE_READS:
            raise InvalidArgument(f"A page has 1 to {limits.MAX_PAGE_READS} reads.")
        if len(about or bytes(ID_BYTES)) != ID_BYTES or len(key or bytes(KEY_BYTES)) != KEY_BYTES:
            raise InvalidArgument("An id has 16 bytes, a public key has 32.")
        if not all(0 <= each < 2**64 for each in (since_ns, until_ns, behind)):
            raise InvalidArgument("Times are nanoseconds since 1970; numbers are not negative.")
        request = ledger_pb2.ListReadsRequest(
            about=about or b"",
            key=key or b"",
            since_ns=since_ns,
            until_ns=until_ns,
            oldest_first=oldest_first,
            page_size=page_size,
            behind=behind,
        )
        answer = await self._connection.reader.ask_node(
            endpoint,
            LIST_READS,
            request,
            self._connection.within_s(deadline_s),
            self._connection.signers.key_to_read(signer),
        )
        return decode_reads(answer)

    async def operators(
        self,
        *,
        oldest_first: bool = False,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> AsyncGenerator[OperatorAct, None]:
        """Iterates over all envelopes that operators have signed, with refused records.

        Args:
            oldest_first: Whether the oldest envelope comes first, and not the newest.
            signer: Whose key signs the requests.
            deadline_s: When to give up each of them, seconds from now.

        Raises:
            AccessDenied: The key is none of an operator or auditor.
            ConnectionFailed, ProtocolError: No node answered the question.
        """
        request = ledger_pb2.ListOperatorActsRequest(oldest_first=oldest_first)
        while True:
            answer = await self._connection.ask(LIST_OPERATOR_ACTS, request, signer, deadline_s)
            for act in answer.acts:
                yield decode_act(act)
            request.behind = answer.behind
            if not answer.behind:
                return
