"""`client.zones`: publishes and reads the time zones in which limits count days and months."""

from collections.abc import Sequence

from tallystick import limits
from tallystick.building.draft import build
from tallystick.keys.keyfile import Signer
from tallystick.resources.base import Resource
from tallystick.results import Receipt
from tallystick.texts.names import each_text
from tallystick_ledger.records import Zone
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import ZoneRow
from tallystick_ledger.zones import ZoneTable, zone_id
from tallystick_proto.v1 import ledger_pb2


class Zones(Resource):
    """Reads time zones for everybody, and publishes them for operators."""

    async def __call__(
        self,
        names: Sequence[str],
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[ZoneRow | None]:
        """Reads the tables of time zones, with any key; None for one that nobody has published.

        Args:
            names: Such as Asia/Shanghai.
            signer: Whose key signs the requests; None for the client's read key or signer.
            deadline_s: When to give up each of them, seconds from now.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: No node answered the question.
        """
        asking = self._connection.asking(signer, deadline_s)
        names, found = each_text(names), dict[str, ZoneRow]()
        for start in range(0, len(names), limits.MAX_ZONES_PER_READ):
            part = names[start : start + limits.MAX_ZONES_PER_READ]
            ids = b"".join(zone_id(self._connection.ledger_id, name) for name in part)
            request = ledger_pb2.GetLimitsRequest(zones=ids)
            answer = await self._connection.reader.limits(request, *asking)
            found |= {zone.name: zone for zone in answer.zones}
        return [found.get(name) for name in names]

    async def publish(
        self,
        name: str,
        version: int,
        table: ZoneTable,
        *,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Receipt:
        """Publishes the table of a time zone, or a newer one. Signed by an operator.

        Windows that have begun keep their end; later ones follow the new table.

        Args:
            name: Such as Asia/Shanghai.
            version: 1 for a new zone, otherwise one more than that of the table in force.
            table: Made by `tallystick.texts.zone_tables.make` from the time-zone database.
            signer: Who signs.
            deadline_s: When to give up.

        Returns:
            The receipt. The table is in force once `missing_signatures` more operators have signed:
            see `client.orders`.

        Raises:
            ZoneRefused: Another version is due.
            CapExceeded: There are too many zones.
        """
        return await self._connection.send(build(Zone, name, version, table), signer, deadline_s)
