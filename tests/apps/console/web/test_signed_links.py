"""A provider logs in to a running console with its own key."""

import pytest

from tallystick import Client
from tallystick_console.web.signed_links import sign_link

pytestmark = pytest.mark.extended


def test_a_signed_link_logs_its_provider_in_once(shop):
    lab = shop.hub.labs["lab-a"]
    with Client.from_profile(shop.hub.home) as client:
        link = sign_link(client, shop.origin, lab.file, lab.owner.key)
    assert "lab-a" in shop.visit(link).page("/calls")
    assert shop.visit().post("/login", secret=link).status_code == 401
