"""The forms that set the seller's prices and admit providers, on a fake ledger."""

from tests.apps.console.in_process import SELLER, ledger_web
from tests.apps.gateway.conftest import PRICES, place
from tests.apps.gateway.customers.conftest import seller
from tests.apps.gateway.routing.routed_calls import hub

from tallystick import Signer, SigningKey
from tallystick_gateway import Settings
from tallystick_gateway.selling.models import version_of
from tallystick_gateway.settings import FILE_NAME, as_toml
from tallystick_gateway.store.providers import ProviderStore

__all__ = ["hub", "ledger_web", "place", "seller"]  # fixtures


async def test_a_models_forms_save_only_what_is_valid_and_confirmed(ledger_web, place, monkeypatch):
    async def post(path, **form):
        status = await staff.post(f"/own-prices{path}", model="m", **form)
        routes = Settings.load(place.directory).routes
        assert routes["m-small"].model_dump() == other.model_dump()
        return status, routes.get("m")

    monkeypatch.setattr("tallystick_console.limits.APPLY_WAIT_S", 0)
    staff, other = await ledger_web.visit(SELLER), place.settings().routes["m-small"]
    settings = place.settings(routes={"m-small": other, "m": other})
    (place.directory / FILE_NAME).write_text(as_toml(settings))
    saved = PRICES
    for prices, more, expected in (
        ({"input": "2000", "output": "16001"}, {}, 200),  # asks for a confirmation
        ({"input": "999", "output": "8000"}, {}, 200),
        ({"input": "1000", "output": "16000", "cache_read": "5", "cache_write": "9"}, {}, 303),
        ({"input": "1", "output": "2"}, {"confirmed": 1, "before": version_of(PRICES)}, 409),
        ({"input": "0", "output": "2"}, {"confirmed": 1}, 400),
        ({"input": "1", "output": "0.999"}, {"confirmed": 1}, 400),
        ({"input": "1"}, {"confirmed": 1}, 400),
        ({"input": "0.001", "output": "1"}, {"confirmed": 1}, 303),
    ):
        status, route = await post("", **{"before": version_of(saved)} | prices | more)
        saved = prices if expected == 303 else saved
        assert (status, route.prices) == (expected, saved), prices
    given = {"max_output": 70, "max_input": 900, "image_tokens": 30, "default_output": 20}
    assert (await post("/limits", **given))[1].model_dump(include={*given}) == given
    for action, expected in (("pause", True), ("resume", False), ("remove", None)):
        _, route = await post("/change", action=action)
        assert (route and route.paused) is expected


async def test_the_seller_accepts_only_the_offer_that_it_has_seen(ledger_web, hub):
    staff, store = await ledger_web.visit(SELLER), ProviderStore(ledger_web.console.database)
    store.remove("lab-b")
    before, file = store.all(), hub.labs["lab-b"].file
    assert await staff.post("/providers/accept", file=file.encode()) == 200
    form = {"seen": ledger_web.shown.offer.fingerprint}
    route = file.routes["m-small"].model_copy(update={"prices": PRICES})
    raised = file.model_copy(update={"routes": {"m-small": route}})
    assert await staff.post("/providers/accept", file=raised.encode(), **form) == 200
    assert await staff.post("/providers/accept", provider="lab-b", **form) == 400
    assert store.all() == before
    for more in ({"file": file.encode(), "hidden_reasoning": "on"}, {"provider": "lab-b"}):
        assert await staff.post("/providers/accept", **form, **more) == 303
        a, b = store.all()
        assert (a, b.file, b.is_removed) == (before[0], file, False)
        assert b.terms["hidden_reasoning"] == ("hidden_reasoning" in more)

    nodes = ledger_web.shown.endpoints
    assert await staff.post("/providers/invite", name="new", nodes=nodes) == 200
    key, principal = (bytes.fromhex(staff.response.json()[x]) for x in ("key", "principal"))
    (row,) = await hub.client.keys(signer=Signer(SigningKey(key), principal))
    assert row.principal == principal != hub.principal
    for taken in ("new", "lab-a"):
        assert await staff.post("/providers/invite", name=taken, nodes=nodes) == 400
