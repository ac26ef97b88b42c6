"""Settings files of the gateway and the bridge: error messages and listening sockets."""

import socket
import tomllib

import pytest

from tallystick import ConfigurationError
from tallystick.texts.settings_files import Section, listen, validate_settings
from tallystick_bridge.settings import Settings as BridgeSettings


class Tls(Section):
    certificate: str = ""


class Route(Section):
    upstream: str
    prices: dict[str, str] | None = None


class Settings(Section):
    routes: dict[str, Route] | None = None
    tls: Tls | None = None


@pytest.mark.parametrize(
    ("text", "ending"),
    [
        ('[routes.gpt-4.1]\nupstream = "u"', 'in quotation marks: [routes."gpt-4.1"].'),
        ('[routes.q2.5-v0.3.prices]\ninput = "1"', 'in quotation marks: [routes."q2.5-v0.3"].'),
        ('[routes.m]\nupsteam = "u"', "unknown setting routes.m.upsteam; did you mean upstream?"),
        ("[routes.m.price]", "unknown setting routes.m.price; did you mean prices?"),
        ('[routes.m]\nzzz = "u"', "unknown setting routes.m.zzz."),
        ("[route.m]", "unknown setting route; did you mean routes?"),
        ('tls.certficate = ""', "unknown setting tls.certficate; did you mean certificate?"),
        ("[routes.m]", "missing setting routes.m.upstream."),
    ],
)
def test_an_invalid_setting_is_named_with_a_fix(text, ending):
    with pytest.raises(ConfigurationError) as caught:
        validate_settings(Settings, tomllib.loads(text), "file")
    assert caught.value.details.endswith(ending)


@pytest.mark.parametrize("blank", ["", " \t"])
@pytest.mark.parametrize(
    "name",
    [
        *("rate", "fee", "fee_percent", "least", "most", "most_under_way", "spare"),
        *("payers", "payees", "profile", "key", "spend_key"),
    ],
)
def test_a_blank_bridge_setting_is_refused(name, blank):
    ledger = {"profile": "north", "key": "swift"}
    route = {"from": "a@north", "to": "b@south", "spare": "c", "most": "1 USD"}
    fields = {"file": "f", "ledgers": {"north": ledger, "south": ledger}, "routes": {"r": route}}
    validate_settings(BridgeSettings, fields, "file")
    section = ledger if name in {"profile", "key", "spend_key"} else route
    section[name] = [blank] if name in {"payers", "payees"} else blank
    with pytest.raises(ConfigurationError, match=rf"\.{name}(\.0)?: must not be empty"):
        validate_settings(BridgeSettings, fields, "file")


def test_accepted_connections_have_tcp_nodelay():
    server, _ = listen("127.0.0.1:0", "The test", "")
    with server, socket.create_connection(server.getsockname()), server.accept()[0] as accepted:
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


@pytest.mark.parametrize(("host", "is_dual"), [("[::]", True), ("[::1]", False)])
def test_only_the_ipv6_wildcard_is_dual_stack(monkeypatch, host, is_dual):
    requested = []
    create_server = socket.create_server

    def on_loopback(_address, *, dualstack_ipv6, **_):
        requested.append(dualstack_ipv6)
        return create_server(("127.0.0.1", 0))

    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: True)
    monkeypatch.setattr(socket, "create_server", on_loopback)
    listen(f"{host}:0", "The test", "")[0].close()
    assert requested == [is_dual]
