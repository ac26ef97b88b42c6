"""The base class of the client's method groups."""

from tallystick.base.connection import Connection
from tallystick.base.method_groups import RemembersMethods
from tallystick.base.repeated_requests import first_result
from tallystick.building.draft import Encodable
from tallystick.building.references import ResolvedReference
from tallystick.errors import ReferenceUsed
from tallystick.keys.keyfile import Signer
from tallystick.results import Receipt


class Resource(RemembersMethods):
    """A group of client methods that share the client's connection.

    Amounts are ints in minor units. `signer` defaults to the client's signer, or for reads to its
    read key if it has one. `deadline_s` is a timeout in seconds. It defaults to the envelope's
    lifetime plus a margin, or for reads to the client's `read_deadline_s`.

    Every method that submits a record can raise the errors of `client.submit`: `Refused`,
    `OutcomeUnknown`, `ConnectionFailed`, `AccessDenied` and `ProtocolError`. It can also raise
    `KeyRefused` if the key is not authorized, `InvalidArgument` for an invalid value, and
    `TypeError` for an amount that is not an int. Every read can raise `AccessDenied`,
    `ConnectionFailed` and `ProtocolError`.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._ids = connection.ids

    async def _pay(
        self,
        record: Encodable,
        reference: ResolvedReference,
        signer: Signer | None,
        deadline_s: float | None,
    ) -> Receipt:
        """Submits a record, or returns the first receipt if its request is replayed."""
        try:
            return await self._connection.send(record, signer, deadline_s)
        except ReferenceUsed as error:
            return first_result(error, reference).receipt
