"""Single sign-on with Keycloak, set up as the console's guide says."""

import html
import re
import tomllib

import pytest
from tests.apps.console.conftest import shop  # noqa: F401 - a fixture
from tests.apps.console.replicas import URL, browser, replicas
from tests.manual import FENCE, section
from tests.real import identity_provider as idp
from tests.real.keycloak import PASSWORD, keycloak, user

pytestmark = [pytest.mark.real, pytest.mark.extended, pytest.mark.timeout(900)]
GUIDE = section("guides/console.md", "Single sign-on")
GROUPS = [{"name": each} for each in ("ai-admins", "research", "research-leads")]
GROUPS.append({"name": "sales", "subGroups": [{"name": "ai-admins"}]})
USERS = [
    user("sue", "/ai-admins"),
    user("lee", "/research-leads"),
    user("ann", "/research"),
    user("eve", "/research", is_verified=False),
    user("sam", "/sales/ai-admins"),
]


def realm_by_the_guide() -> dict:
    (row,) = re.findall(r"(?m)^\| Keycloak .*", GUIDE)
    assert 'leave "Full group path" on' in row
    claim = {"claim.name": "groups", "full.path": "true", "id.token.claim": "true"}
    mapper = {"name": "groups", "protocol": "openid-connect", "config": claim}
    mapper["protocolMapper"] = "oidc-group-membership-mapper"
    client = {"clientId": idp.CLIENT_ID, "secret": idp.SECRET, "protocolMappers": [mapper]}
    client["redirectUris"] = [f"{URL}/console/oidc/callback"]
    return {"realm": "a", "enabled": True, "groups": GROUPS, "users": USERS, "clients": [client]}


def settings_by_the_guide(issuer: str) -> dict:
    """Returns the guide's example, with each group as a full path."""
    oidc = tomllib.loads(dict(FENCE.findall(GUIDE))["toml"])["console"]["oidc"]
    for table in (oidc, oidc["teams"]["research"]):
        for role in table.keys() & {"sellers", "operators", "members", "leads"}:
            table[role] = [f"/{each}" for each in table[role]]
    assert f'`sellers = ["{oidc["sellers"][0]}"]`' in GUIDE
    return oidc | {"issuer": issuer}


def log_in(origins: list[str], name: str) -> tuple[int, bool, bool]:
    """Returns the status of the login, and whether the person is a lead and the seller."""
    http = browser(origins).http
    form = http.get("/oidc", follow_redirects=True)
    action = html.unescape(re.search(r'<form[^>]* action="([^"]+)"', form.text)[1])
    # Browsers send secure cookies to http://localhost, but Python does not.
    cookies = "; ".join(f"{each.name}={each.value}" for each in http.cookies.jar)
    fields = {"username": name, "password": PASSWORD}
    sent = http.post(action, data=fields, headers={"Cookie": cookies})
    page = http.get(sent.headers["Location"], follow_redirects=True)
    return page.status_code, http.get("/team").is_success, http.get("/codes").is_success


def test_only_the_named_groups_log_in(shop, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setenv(idp.SECRET_VARIABLE, idp.SECRET)
    shop.team("research").add("eve@example.com")
    with (
        keycloak(tmp_path, realm_by_the_guide()) as issuer,
        replicas(shop, tmp_path, 1, settings_by_the_guide(issuer)) as origins,
    ):
        assert {each["username"]: log_in(origins, each["username"]) for each in USERS} == {
            "sue": (200, False, True),
            "lee": (200, True, False),
            "ann": (200, False, False),
            "eve": (400, False, False),  # an unverified address cannot claim a member
            "sam": (403, False, False),  # his group only has the same name as the sellers'
        }
