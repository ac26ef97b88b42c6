"""The HTTP session for the identity provider, with the settings of all outgoing connections."""

# ruff: noqa: ANN401 - arguments are passed on to the library
from typing import Any

from authlib.integrations.requests_client import OAuth2Session
from requests import PreparedRequest, Response
from requests.adapters import HTTPAdapter

from tallystick_proto.transport.http_settings import http_settings


class ProviderSession(OAuth2Session):
    """Applies `http_settings`. The library's `REQUESTS_CA_BUNDLE` and `all_proxy` also work."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.mount("https://", _Adapter())


class _Adapter(HTTPAdapter):
    def send(self, request: PreparedRequest, *arguments: Any, **options: Any) -> Response:
        proxy = http_settings(str(request.url), library="requests").proxy
        options["proxies"] = {"all": proxy or options["proxies"].get("all")}
        return super().send(request, *arguments, **options)

    def build_connection_pool_key_attributes(
        self,
        request: PreparedRequest,
        verify: bool | str,
        cert: Any = None,
    ) -> tuple[Any, Any]:
        host, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        if verify is not True:  # the path in REQUESTS_CA_BUNDLE
            return host, pool
        tls = http_settings(str(request.url), library="requests").tls
        return host, {**pool, "ssl_context": tls}
