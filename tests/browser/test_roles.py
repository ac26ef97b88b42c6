"""After single sign-on, a person chooses one of their own roles."""

import pytest
from tests.apps.console.fake_provider import running_provider
from tests.browser.tour import check_layout, chromium, click, log_in, new_page, submit
from tests.cluster.shop_guide import PRICE, model_server, running_shop

from tallystick_cluster.layout import free_addresses

pytestmark = [pytest.mark.browser, pytest.mark.timeout(900), pytest.mark.extended]
SETTINGS = """
[console.oidc]
issuer = "{}"
client_id = "shop"
secret_variable = ""
sellers = ["admins"]
operators = ["sre"]
teams.research.members = ["research"]
"""
CHOICES = {"sre research": ["Operator", "research"], "admins sre": ["Seller", "Operator"]}


def test_each_offered_role_logs_the_person_in(tmp_path):
    (address,) = free_addresses(1)
    with model_server() as model, running_provider() as provider, chromium() as browser:
        with running_shop(tmp_path, model.url, *PRICE, "--listen", address) as (_, link):
            seller = log_in(browser, link)
            click(seller, "link", "Customers")
            submit(seller, "Add customer", name="research")
        with (tmp_path / "shop/gateway/gateway.toml").open("a") as file:
            file.write(SETTINGS.format(provider.issuer))
        with running_shop(tmp_path):
            for groups, choices in CHOICES.items():
                provider.person = {"sub": "1", "name": "Ann", "groups": groups.split()}
                for choice in choices:
                    page = new_page(browser)
                    page.goto(f"http://{address}/console/oidc")
                    assert page.locator("main a").all_inner_texts() == choices
                    check_layout(page, "choose-role")
                    click(page, "link", choice)
                    role = "Customer" if choice == "research" else choice
                    assert page.locator(".who .muted").text_content() == role
