"""Which member a first login is, for the claims that identity providers send."""

import pytest

from tallystick_gateway.customers.matching import Candidate, Person, first_match, merge_claims
from tallystick_gateway.problems.errors import Rejected
from tallystick_gateway.settings.oidc import Oidc

ANN = Candidate("ann@x.org", "Ann Lee")
EMAIL = {"email": "Ann@x.org"}
VERIFIED = {"email_verified": True}
DOMAIN = {"trusted_domains": ["X.org"]}
ENTRA = DOMAIN | {"address_claim": "preferred_username"}


def person(id_token, user_info=None, **settings):
    claims = merge_claims({"sub": "1"} | id_token, user_info or {})
    return Person.of(claims, Oidc(issuer="https://login.test", client_id="shop", **settings))


@pytest.mark.parametrize(
    ("id_token", "user_info", "settings"),
    [
        (EMAIL | VERIFIED, {}, {}),
        (EMAIL, {"email": "ann@x.org"} | VERIFIED, {}),
        ({}, EMAIL | VERIFIED, {}),
        (EMAIL | {"xms_edov": True}, {}, {}),
        (EMAIL | {"email_verified": False}, {}, DOMAIN),
        ({"preferred_username": "ann@x.org", "email": "a@home.org"}, {}, ENTRA),
    ],
)
def test_a_trusted_address_matches(id_token, user_info, settings):
    assert first_match(person(id_token, user_info, **settings), [ANN]) == ANN


@pytest.mark.parametrize(
    ("id_token", "user_info", "settings"),
    [
        ({}, {}, {}),
        (EMAIL, {}, {}),
        (EMAIL, {"email": "eve@x.org"} | VERIFIED, {}),
        (VERIFIED, EMAIL, {}),
        (EMAIL | {"email_verified": False}, EMAIL | VERIFIED, {}),
        (EMAIL | VERIFIED, {}, {"trusted_domains": ["org"]}),
        (EMAIL | VERIFIED, {}, ENTRA),
        ({"preferred_username": "ann@x.org"} | VERIFIED, {}, DOMAIN),
        ({"email": ["ann@x.org"]}, {}, DOMAIN),
    ],
)
def test_an_untrusted_address_neither_matches_nor_adds_a_member(id_token, user_info, settings):
    doubtful = person(id_token, user_info, **settings)
    with pytest.raises(Rejected, match=r"trusted_domains.* can add oidc:1"):
        first_match(doubtful, [ANN])
    assert first_match(doubtful, [ANN, Candidate("oidc:1")]).identity == "oidc:1"
    assert first_match(doubtful, [Candidate("bot")]) is None


@pytest.mark.parametrize("claims", [EMAIL, {"email": "other@home.org"}, {}])
def test_an_untrusted_address_does_not_undo_a_removal(claims):
    with pytest.raises(Rejected, match="no trusted"):
        first_match(person(claims), [Candidate(ANN.identity, is_active=False)])


@pytest.mark.parametrize("hint", [{"upn": "ann@x.org"}, {"name": "ann lee"}])
def test_an_alias_does_not_add_a_member(hint):
    alias = {"email": "lee@x.org"} | VERIFIED
    assert first_match(person(alias), [ANN]) is None
    with pytest.raises(Rejected, match="may already be the member ann@"):
        first_match(person(alias | hint), [ANN])


def test_any_name_becomes_a_valid_label():
    assert person({"name": "\x1b安\n" + "x" * 99}).name == "安 " + "x" * 62
    assert person({"name": 5} | EMAIL).title == "oidc:1 (Ann@x.org)"


@pytest.mark.parametrize(
    "settings", [{"address_claim": "upn"}, {"trusted_domains": ["*"]}, {"pause_after_days": -1}]
)
def test_invalid_settings_are_named(settings):
    with pytest.raises(ValueError, match=next(iter(settings))):
        person({}, **settings)


@pytest.mark.parametrize(
    "imported", [*map(Candidate, ["ann", "Ann", "al7"]), Candidate("alee", "Ann Lee")]
)
def test_a_member_without_an_address_is_not_duplicated(imported):
    names = {"name": "Ann Lee", "preferred_username": "AL7"}
    with pytest.raises(Rejected, match="may already be"):
        first_match(person(EMAIL | VERIFIED | names), [imported])
