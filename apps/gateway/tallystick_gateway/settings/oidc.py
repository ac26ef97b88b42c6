"""The section `[console.oidc]` of a gateway's settings."""

import os
import re
from typing import Annotated, Self

from pydantic import AfterValidator, Field, model_validator

from tallystick.texts.settings_files import Section
from tallystick_gateway.problems.errors import ConfigurationError


def _issuer(text: str) -> str:
    origin = r"https://[\w.:\[\]-]+|http://(localhost|127\.0\.0\.1|\[::1\])(:\d+)?"
    if not re.fullmatch(rf"(?a)({origin})(/[\w.~%:/-]*)?", text):
        raise ValueError("must be an address such as https://login.example.com")
    return text


def _domain(text: str) -> str:
    if not re.fullmatch(r"(?a)[\w-]+(\.[\w-]+)*", text):
        raise ValueError("must be a domain such as example.com, without @ or *")
    return text.lower()


class OidcTeam(Section):
    """Who belongs to a team.

    Attributes:
        members: The groups of the team's members.
        leads: The groups of the people who manage the team.
        creates_keys: Whether a first login adds a member. If false, only existing members and the
            leads can log in.
    """

    members: tuple[str, ...] = ()
    leads: tuple[str, ...] = ()
    creates_keys: bool = True


class Oidc(Section):
    """Single sign-on with OpenID Connect.

    Attributes:
        issuer: The identity provider, exactly as its tokens name it.
        client_id: The console's id at the identity provider.
        secret_variable: The environment variable with the client secret; empty for a public client.
        label: The provider's name on the login page.
        scopes: The scopes to request besides `openid`. Okta and Dex also need `groups`.
        groups_claim: The top-level claim of the ID token or UserInfo that lists a person's groups.
        address_claim: The claim with the address by which a first login finds its member. Any claim
            other than `email` needs `trusted_domains`.
        trusted_domains: The only domains whose addresses are trusted, verified or not. If empty,
            the ID token or UserInfo must say `email_verified` or `xms_edov`.
        pause_after_days: The days without a login after which a person's keys pause; 0 for never.
            If unset: 7, counted at the earliest from the gateway's first start with that default.
        sellers: The groups that log in as the seller.
        operators: The groups that log in as the operator.
        teams: Who belongs to each team, by the customer's name, display name or account id.
    """

    issuer: Annotated[str, AfterValidator(_issuer)]
    client_id: str = Field(min_length=1)
    secret_variable: str = "TALLYSTICK_GATEWAY_OIDC_SECRET"  # noqa: S105 - its name
    label: str = Field(default="SSO", min_length=1, max_length=30)
    scopes: tuple[str, ...] = ("email", "profile")
    groups_claim: str = "groups"
    address_claim: str = Field(default="email", min_length=1)
    trusted_domains: tuple[Annotated[str, AfterValidator(_domain)], ...] = ()
    pause_after_days: int | None = Field(default=None, ge=0, le=3_650, strict=True)
    sellers: tuple[str, ...] = ()
    operators: tuple[str, ...] = ()
    teams: dict[str, OidcTeam] = Field(default_factory=dict)

    @model_validator(mode="after")
    def _require_domains(self) -> Self:
        if self.address_claim != "email" and not self.trusted_domains:
            raise ValueError("address_claim needs trusted_domains, because only email is verified")
        return self

    def read_secret(self) -> str:
        """Returns the client secret. Raises ConfigurationError if its variable is empty."""
        secret = os.environ.get(self.secret_variable, "").strip()
        if self.secret_variable and not secret:
            raise ConfigurationError(
                f"The settings have [console.oidc], but {self.secret_variable} is empty.",
                advice="Set it to the client secret from the identity provider.",
            )
        return secret
