"""A principal's usage of the quotas that its traffic fills."""

from dataclasses import dataclass

from tallystick.reading.read_requests import Reader
from tallystick.transport.nodes import GET_QUOTAS
from tallystick_ledger.ids import PrincipalId
from tallystick_ledger.signing.keys import SigningKey
from tallystick_proto.v1 import monitoring_pb2


@dataclass(frozen=True, slots=True)
class Quota:
    """One principal's usage of one quota.

    Attributes:
        used: What counts against the quota now. It can exceed `limit`.
        limit: The usage at which the ledger refuses more. Keys that can revoke others have a small
            reserve of envelopes and log bytes beyond it.
        principal: Whose usage this is, or None if the reading key may not know.
    """

    used: int
    limit: int
    principal: PrincipalId | None = None

    @property
    def remaining(self) -> int:
        """How much more the principal may use now."""
        return max(0, self.limit - self.used)

    @property
    def ratio(self) -> float:
        """The used share of the limit, which is 1 for a full quota."""
        return self.used / max(1, self.limit)


@dataclass(frozen=True, slots=True)
class Quotas:
    """A principal's quotas, over all of its keys and accounts.

    Attributes:
        recent_envelopes: An envelope counts for the ledger's maximum envelope lifetime plus five
            seconds. At the limit, nodes reject new envelopes as overloaded.
        idempotency_keys: A key counts for its retention period. At the limit, a record with a new
            key fails with `CapExceeded`.
        open_holds: Holds and channels as payer. At the limit, a new one fails with `CapExceeded`.
            A hold under a mandate fails at half the limit.
        daily_log_bytes: Bytes written to the log, as the responding node has counted since its
            start. The usage falls evenly by `limit` a day. The leader rejects envelopes that do
            not fit as overloaded.
        incoming_holds: The number of open holds as payee, which has no limit.
        next_sequence: The counts reflect all records before this sequence number.
    """

    recent_envelopes: Quota
    idempotency_keys: Quota
    open_holds: Quota
    daily_log_bytes: Quota
    incoming_holds: int
    next_sequence: int


def decode_quota(quota: monitoring_pb2.Quota) -> Quota:
    return Quota(quota.used, quota.limit, PrincipalId(quota.principal) or None)


async def read_quotas(
    reader: Reader,
    principal: PrincipalId,
    key: SigningKey,
    deadline_s: float,
    *,
    stale: bool = False,
) -> Quotas:
    """Reads a principal's quotas from the presumed leader."""
    request = monitoring_pb2.GetQuotasRequest(principal=principal, stale=stale)
    response = await reader.call(GET_QUOTAS, request, key, deadline_s)
    return Quotas(
        decode_quota(response.recent_envelopes),
        decode_quota(response.idempotency_keys),
        decode_quota(response.open_holds),
        decode_quota(response.daily_log_bytes),
        response.incoming_holds,
        response.next_sequence,
    )
