"""The audit log: `client.trail`."""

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
    """Reads the audit log of auditors' requests and operators' actions.

    Requires an OPERATE or AUDIT key.
    """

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
        """Returns a page of the read requests that AUDIT keys made to one node.

        Each node logs only the requests that it served.

        Args:
            endpoint: The node to query, from `client.endpoints`.
            about: Only reads that involve this 16-byte account, principal or object ID.
            key: Only reads made with this key.
            since_ns: The inclusive start time, in Unix nanoseconds.
            until_ns: The exclusive end time, or 0 for none.
            oldest_first: Whether to sort oldest first instead of newest first.
            page_size: The maximum number of reads to return, from 1 to 500.
            behind: The `number` of the last read on the previous page, or 0 for the first page.
            signer: Signs the request.
            deadline_s: Timeout in seconds.

        Raises:
            AccessDenied: The key is not an operator's or an auditor's.
            ConnectionFailed, ProtocolError: The read failed.
            InvalidArgument: An argument is out of range.
        """
        if not 1 <= page_size <= limits.MAX_PAGE_READS:
            raise InvalidArgument(f"page_size must be from 1 to {limits.MAX_PAGE_READS}.")
        if len(about or bytes(ID_BYTES)) != ID_BYTES or len(key or bytes(KEY_BYTES)) != KEY_BYTES:
            raise InvalidArgument("`about` must be 16 bytes, and `key` must be 32 bytes.")
        if not all(0 <= each < 2**64 for each in (since_ns, until_ns, behind)):
            raise InvalidArgument("since_ns, until_ns and behind must be from 0 to 2**64 - 1.")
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
            self._connection.read_timeout_s(deadline_s),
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
        """Iterates over all envelopes that operators signed, including rejected records.

        Args:
            oldest_first: Whether to sort oldest first instead of newest first.
            signer: Signs the requests.
            deadline_s: Timeout in seconds for each request.

        Raises:
            AccessDenied: The key is not an operator's or an auditor's.
            ConnectionFailed, ProtocolError: The read failed.
        """
        request = ledger_pb2.ListOperatorActsRequest(oldest_first=oldest_first)
        while True:
            answer = await self._connection.call(LIST_OPERATOR_ACTS, request, signer, deadline_s)
            for act in answer.acts:
                yield decode_act(act)
            request.behind = answer.behind
            if not answer.behind:
                return
