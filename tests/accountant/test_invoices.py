"""The books' column `to_invoice` equals the accountant's, with and without a float."""

from random import Random

import pytest
from tests.accountant.ledger import USD
from tests.accountant.model import owner
from tests.accountant.shop import SALES, download, running_shop
from tests.apps.console.browsing import rows_of, steps

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.timeout(600)]


def transfer(shop, payer, payee, amount):
    accounts = shop.ids[payer], shop.ids[payee]
    shop.booked(shop.client.payments.transfer(*accounts, amount, signer=shop.key(payer)))
    shop.books.move(payer, payee, amount, "transfer")


@pytest.mark.parametrize("has_float", [False, pytest.param(True, marks=pytest.mark.extended)])
def test_each_amount_is_invoiced_once(tmp_path, has_float):
    with running_shop(tmp_path, has_float=has_float) as shop:
        shop.rng = Random(0)
        shop.wait_for_month_end(-60)
        prepaid, leaver, debtor = customers = [*map(shop.add_customer, ("ann", "bob", "eve"))]
        shop.client.units.set_credit_limit("USD", shop.ids[debtor], 99 * USD, signer=shop.node.bank)
        shop.books.credit_limits[debtor] = 99 * USD
        for customer in (prepaid, leaver):
            shop.credit(customer)
            shop.debit(customer, ["chargeback"])
            if has_float:
                shop.redeem(customer)
        for customer in customers:
            shop.call_by_sdk(customer, SALES)
        transfer(shop, prepaid, SALES, 3 * USD)  # a purchase, and no return
        transfer(shop, "lab.usd", prepaid, 5 * USD)
        for extra in (2 * USD, 0):  # the debtor first pays too much, and then its exact debt
            shop.wait_for_month_end(-60)
            transfer(shop, "lab.usd", debtor, extra - shop.books.balance(debtor))
            shop.debit(prepaid, ["return"])
            for customer in (prepaid, debtor, debtor):
                shop.call_by_sdk(customer, SALES)
        shop.close(leaver)
        shop.wait_for_month_end(-60)

        seller = shop.visit()
        for month in shop.months[-4:-1]:
            rows = rows_of(download(seller, "/books.csv", month))
            assert {x["name"]: steps(x["to_invoice"]) for x in rows} == {
                owner(x): shop.books.to_invoice(x, month.period, is_on_credit=x == debtor)
                for x in customers
            }
            assert all(each["to_invoice"] for each in rows)
