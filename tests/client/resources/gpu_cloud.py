"""A provider of GPU time on a fake cluster, which owns its customers' accounts."""

from tests.client.fake_node import OPERATOR
from tests.client.resources.sellers import NOTICE_NS

PRICES = "model,meter,price,per\nh100,gpu_second,3.17,3600\nh100,gb_hour,0.10,730\ndisk,GB,free,\n"


class GpuCloud:
    """Has a revenue account, and two customers with 100 USD each."""

    async def open(self, market, directory, decimals=9):
        self.client, self.cluster, self._file = market.client, market.cluster, directory / "p.csv"
        client, self.usd = market.client, 10**decimals
        self.unit = (await client.units.create("USD", decimals, market.payer, signer=OPERATOR)).id
        opened = await client.accounts.open_many(self.unit, 3)
        self.revenue, self.ann, self.bob = (each.id for each in opened)
        for account in (self.ann, self.bob):
            await client.units.issue(self.unit, account, 100 * self.usd)
        return self

    async def publish(self, prices=PRICES, **options):
        """Publishes a price list, and returns its card once that is in effect."""
        self._file.write_text(prices)
        publish = self.client.price_lists.publish
        (made,) = await publish(self._file, "cloud", unit="USD", **options)
        self.cluster.clock.now_ns += NOTICE_NS
        return await self.client.cards.read(made.card)

    @property
    def earned(self):
        return self.cluster.ledger.state.accounts[self.revenue].balance
