"""The authorization code flow of OpenID Connect, with PKCE. All of it blocks.

A flow's state, nonce and code verifier are derived from a secret in the browser's cookie. So only
that browser can finish it, at any replica.
"""

import hmac
import logging
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from authlib.integrations.base_client import (
    BaseApp,
    FrameworkIntegration,
    OAuth2Mixin,
    OpenIDMixin,
)

from tallystick_console import limits
from tallystick_console.errors import IdentityProviderError
from tallystick_console.web.oidc_session import ProviderSession
from tallystick_gateway.customers.matching import merge_claims, trusted_address
from tallystick_gateway.settings.oidc import Oidc

_LOG: Final = logging.getLogger("tallystick.console")
_ENDPOINTS: Final = ("authorization_endpoint", "token_endpoint", "jwks_uri", "userinfo_endpoint")


class _App(OAuth2Mixin[Any], OpenIDMixin, BaseApp[Any]):
    client_cls = ProviderSession


class IdentityProvider:
    """Raises IdentityProviderError if the provider fails, or its response is invalid."""

    def __init__(self, settings: Oidc) -> None:
        self.settings = settings
        self._slots = threading.BoundedSemaphore(limits.MAX_OIDC_REQUESTS)
        self._cached: tuple[float, _App] | None = None

    def authorization_url(self, callback: str, flow: str) -> str:
        values = {name: _derive(flow, name) for name in ("state", "nonce", "code_verifier")}
        with self._app() as app:
            return str(app.create_authorization_url(callback, **values)["url"])

    def is_state(self, flow: str, state: str) -> bool:
        return hmac.compare_digest(_derive(flow, "state").encode(), state.encode())

    def claims(self, callback: str, flow: str, code: str) -> Mapping[str, Any]:
        """Redeems an authorization code, and returns what the provider says about the person."""
        verifier = _derive(flow, "code_verifier")
        with self._app() as app:
            token = app.fetch_access_token(callback, code=code, code_verifier=verifier)
            # Fetched each time, so that a withdrawn key stops working at once.
            if not app.fetch_jwk_set(force=True).get("keys"):
                raise ValueError("the provider publishes no signing key. Give it an RSA or EC key")
            claims = app.parse_id_token(token, _derive(flow, "nonce"))
            if not (claims and claims["sub"] and isinstance(claims["sub"], str)):
                raise ValueError("no ID token with a subject")
            if "userinfo_endpoint" not in app.server_metadata:
                return claims
            return self._with_user_info(app, token, claims)

    def _with_user_info(
        self, app: _App, token: Mapping[str, Any], claims: Mapping[str, Any]
    ) -> Mapping[str, Any]:
        """Asks UserInfo for what the ID token lacks."""
        settings = self.settings
        has_essentials = {settings.address_claim, settings.groups_claim} <= claims.keys()
        if has_essentials and "name" in claims and trusted_address(claims, settings):
            return claims
        try:
            return merge_claims(claims, app.userinfo(token={**token, "userinfo": claims}))
        except OSError as error:
            if not has_essentials:
                raise
            _LOG.warning("A login goes on without UserInfo: %.300a", error)
            return claims

    @contextmanager
    def _app(self) -> Iterator[_App]:
        if not self._slots.acquire(blocking=False):
            raise IdentityProviderError("too many requests are waiting for it", is_down=True)
        try:
            if self._cached is None or self._cached[0] < time.monotonic():
                self._cached = time.monotonic() + limits.OIDC_DISCOVERY_S, self._discover()
            yield self._cached[1]
        except Exception as error:  # noqa: BLE001 - a malformed response can cause any
            reason = f"{type(error).__name__}: {error}"
            raise IdentityProviderError(reason, is_down=isinstance(error, OSError)) from None
        finally:
            self._slots.release()

    def _discover(self) -> _App:
        own = self.settings
        is_secure, secret = own.issuer.startswith("https:"), own.read_secret()
        app = _App(
            FrameworkIntegration("oidc"),
            client_id=own.client_id,
            client_secret=secret or None,
            server_metadata_url=f"{own.issuer.rstrip('/')}/.well-known/openid-configuration",
            issuer=own.issuer,
            client_kwargs={
                "scope": " ".join(dict.fromkeys(("openid", *own.scopes))),
                "code_challenge_method": "S256",
                "default_timeout": limits.OIDC_TIMEOUT_S,
                "trust_env": is_secure,  # loopback needs no proxy
            },
        )
        found = app.load_server_metadata()
        if is_secure and not all(found[x].startswith("https:") for x in _ENDPOINTS if x in found):
            raise ValueError("an endpoint does not use https")
        methods = found.get("token_endpoint_auth_methods_supported")
        if secret and methods and "client_secret_basic" not in methods:
            app.client_kwargs["token_endpoint_auth_method"] = "client_secret_post"  # noqa: S105
        return app


def _derive(flow: str, name: str) -> str:
    return hmac.digest(flow.encode(), name.encode(), "sha256").hex()
