"""Single sign-on with a real identity provider."""

import pytest
from tests.apps.console.conftest import shop  # noqa: F401 - a fixture
from tests.apps.console.replicas import URL, browser, replicas
from tests.real import identity_provider as idp

pytestmark = [pytest.mark.real, pytest.mark.extended]
USERS = idp.user("sue", "admins") | idp.user("lee", "leads") | idp.user("ann", "research")
USERS |= idp.user("eve", "research", is_verified=False) | idp.user("nobody")


def log_in(origins: list[str], name: str) -> tuple[int, bool, bool]:
    http = browser(origins).http
    form = http.get("/oidc", follow_redirects=True)
    page = http.post(form.url, data={"login": name}, follow_redirects=True)
    return page.status_code, http.get("/team").is_success, http.get("/codes").is_success


def test_people_log_in_also_after_a_key_rotation(shop, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setenv(idp.SECRET_VARIABLE, idp.SECRET)
    shop.team("research").add("eve@example.com")
    issuer, teams = idp.new_issuer(), {"research": {"members": ["research"], "leads": ["leads"]}}
    oidc = {"issuer": issuer, "client_id": idp.CLIENT_ID, "sellers": ["admins"], "teams": teams}

    with replicas(shop, tmp_path, 2, oidc) as origins:
        assert browser(origins).get("/oidc").status_code == 503
        for _ in range(2):
            with idp.identity_provider(issuer, USERS, URL):
                assert {name: log_in(origins, name) for name in USERS} == {
                    "sue": (200, False, True),
                    "lee": (200, True, False),
                    "ann": (200, False, False),
                    "eve": (400, False, False),
                    "nobody": (403, False, False),
                }


def test_a_trusted_domain_matches_an_unverified_address(shop, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setenv(idp.SECRET_VARIABLE, idp.SECRET)
    team = shop.team("sales")
    team.add("ben@example.com")
    users = idp.user("ben", "sales", is_verified=False)
    users |= {"twin": users["ben"], "guest": users["ben"] | {"email": "ben@other.example"}}
    issuer = idp.new_issuer()
    oidc = {"issuer": issuer, "client_id": idp.CLIENT_ID, "trusted_domains": ["example.com"]}
    oidc["teams"] = {"sales": {"members": ["sales"]}}
    with replicas(shop, tmp_path, 1, oidc) as origins, idp.identity_provider(issuer, users, URL):
        statuses = [log_in(origins, name)[0] for name in ("guest", "ben", "twin")]
    assert statuses == [400, 200, 400]
    keys = shop.keys.select(account=team.customer.account)
    assert [key.member for key in keys] == ["*", "ben@example.com"]
