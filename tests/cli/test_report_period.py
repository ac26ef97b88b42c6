"""Which of a principal's accounts a report of a past period lists."""

from types import SimpleNamespace

import pytest
from tests.node.access_tools import world_in

from tallystick import ArchiveUnavailable
from tallystick_cli.support.report_period import _existed_before


@pytest.mark.thorough
async def test_without_the_archive_no_account_is_taken_for_older_than_it_is(tmp_path):
    async with world_in(tmp_path) as world:
        client, account, owner = world.client, world.alice.account, world.alice.owner
        await client.accounts.freeze(account, signer=owner)
        records = [each async for each in client.history(account, signer=owner)]
    opened_ns = records[-1].timestamp_ns

    def existed_before(at_ns, first_local_ns):
        def history(_, wanted, **__):
            if wanted.since_ns < first_local_ns:
                raise ArchiveUnavailable("unreachable")
            later = (each for each in records if each.timestamp_ns >= wanted.since_ns)
            return [each for each in later if each.kind in wanted.kinds]

        node = SimpleNamespace(history=history, now_ns=client.now_ns)
        return _existed_before(SimpleNamespace(client=node), account, at_ns)

    assert existed_before(opened_ns + 1, first_local_ns=opened_ns + 1)
    assert not existed_before(opened_ns, first_local_ns=opened_ns)
    with pytest.raises(ArchiveUnavailable):
        existed_before(opened_ns, first_local_ns=opened_ns + 1)
