"""Time zones for spending limits: `client.zones`."""

from collections.abc import Sequence

from tallystick import limits
from tallystick.building.draft import build
from tallystick.keys.keyfile import Signer
from tallystick.resources.base import Resource
from tallystick.results import Receipt
from tallystick.texts.name_validation import each_text
from tallystick_ledger.records import Zone
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import ZoneRow
from tallystick_ledger.time_zones import ZoneTable, zone_id
from tallystick_proto.v1 import ledger_pb2


class Zones(Resource):
    """Reads and publishes the time zones that daily and monthly limits use."""

    async def __call__(
        self,
        names: Sequence[str],
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[ZoneRow | None]:
        """Retrieves the named time zones in order, with None for each one that is not published.

        Args:
            names: Zone names, such as Asia/Shanghai.
            signer: Any key. Defaults to the client's read key or signer.
            deadline_s: Timeout in seconds for each request.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        asking = self._connection.read_context(signer, deadline_s)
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
        """Publishes a version of a time zone's offset table, as an operator.

        Limit windows that have already started keep their end time. Later ones use the new table.

        Args:
            name: The zone's name, such as Asia/Shanghai.
            version: 1 for a new zone, or else the current version plus one.
            table: The table, built by `tallystick.texts.zone_tables.make` from the tz database.
            signer: An operator's signer.
            deadline_s: Timeout in seconds.

        Returns:
            The receipt. The table takes effect once `missing_signatures` more operators have
            signed. See `client.orders`.

        Raises:
            ZoneRefused: `version` is not the next version.
            CapExceeded: The ledger has too many zones.
        """
        return await self._connection.send(build(Zone, name, version, table), signer, deadline_s)
