"""The causes and cures of the problems of model servers: see `seller_problems.py`."""

from typing import Final

from tallystick_gateway.problems.wording import Wording

DOWN: Final = Wording(
    "The server %(url)s of %(provider)s does not respond. It serves %(models)s.",
    "Have the server started, or pause its models or its provider.",
)
TLS: Final = Wording(
    "TLS fails with the server %(url)s, which serves %(models)s.",
    "Have its certificate renewed, or correct its address. For a private CA, restart the "
    "gateway with `SSL_CERT_FILE` set to the CA's certificate.",
    page="/servers",
)
HANGS: Final = Wording(
    "The server %(url)s does not answer calls to %(models)s in time.",
    "Restart the server, or add capacity if it is overloaded. Until then, pause these models.",
    page="/own-prices",
)
STALLS: Final = Wording(
    "The server %(url)s is busy with long calls or hangs, so new calls to %(models)s wait.",
    "If the server is still generating, wait or add capacity. Otherwise have it restarted.",
)
REFUSES_CAP: Final = Wording(
    "The server %(url)s refuses calls to %(models)s that allow a long output.",
    "Lower the default output limit (`default_output`), or `max_output` if customers ask for "
    "such outputs. Or raise the credit or rate limit at the vendor.",
    page="/own-prices",
)
REJECTS_KEY: Final = Wording(
    "The server %(url)s rejects the API key, so calls to %(models)s fail.",
    "Get a valid key, and enter it on the server's page in the console. If the route has a "
    "`secret_variable`, you can instead set that variable and restart the gateway.",
    page="/servers",
)
OUT_OF_CREDIT: Final = Wording(
    "The account at %(url)s is out of credit or quota, so calls to %(models)s fail.",
    "Add credit at the vendor, or raise the account's spending limit there.",
)
DENIES_ACCESS: Final = Wording(
    "The server %(url)s denies access to %(models)s.",
    "Check at the vendor that the account is active, and that its key may use these models "
    "from this region and IP address.",
    page="/servers",
)
BUSY: Final = Wording(
    "The server %(url)s refuses all calls to %(models)s, because of a rate limit or overload.",
    "Raise your rate limits and daily quota at the vendor, or wait until the server has "
    "capacity again.",
)
LACKS_MODEL: Final = Wording(
    "The server %(url)s does not have %(models)s.",
    "Load the model on the server, or correct the server's address. If the vendor has retired "
    "the model, remove it.",
    page="/own-prices",
)
REFUSES: Final = Wording(
    "The server %(url)s refuses even the simplest calls to %(models)s.",
    "A test call in the console shows the server's reason. Fix that, or pause these models.",
    page="/own-prices",
)
FAILS: Final = Wording(
    "The server %(url)s fails calls to %(models)s with an error of its own.",
    "Check the server's log and restart it, or check the vendor's status page. Until then, "
    "pause these models.",
    page="/own-prices",
)
BAD_RESPONSES: Final = Wording(
    "The server %(url)s sends invalid or incomplete responses for %(models)s.",
    "Check that the address is the API's final base URL. Then restart the server, and any "
    "proxy in front of it.",
    page="/servers",
)
