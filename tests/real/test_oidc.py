"""Single sign-on with a real identity provider."""

import pytest
from tests.console.conftest import shop  # noqa: F401 - a fixture
from tests.console.replicas import URL, browser, replicas
from tests.real import identity_provider as idp

pytestmark = pytest.mark.real
USERS = idp.user("sue", "admins") | idp.user("lee", "leads") | idp.user("ann", "research")
USERS |= idp.user("eve", "research", is_verified=False) | idp.user("nobody")


def test_people_log_in_also_after_a_key_rotation(shop, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setenv(idp.SECRET_VARIABLE, idp.SECRET)
    shop.team("research").add("eve@example.com")
    issuer, teams = idp.new_issuer(), {"research": {"members": ["research"], "leads": ["leads"]}}
    oidc = {"issuer": issuer, "client_id": idp.CLIENT_ID, "sellers": ["admins"], "teams": teams}

    def log_in(name: str) -> tuple[int, bool, bool]:
        http = browser(origins).http
        form = http.get("/oidc", follow_redirects=True)
        page = http.post(form.url, data={"login": name}, follow_redirects=True)
        return page.status_code, http.get("/team").is_success, http.get("/codes").is_success

    with replicas(shop, tmp_path, 2, oidc) as origins:
        assert browser(origins).get("/oidc").status_code == 503
        for _ in range(2):
            with idp.identity_provider(issuer, USERS, URL):
                assert {name: log_in(name) for name in USERS} == {
                    "sue": (200, False, True),
                    "lee": (200, True, False),
                    "ann": (200, False, False),
                    "eve": (400, False, False),
                    "nobody": (403, False, False),
                }
