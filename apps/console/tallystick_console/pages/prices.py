"""The public page: models, providers, prices, and how to set up a client."""

import json
from typing import Final

from starlette.responses import Response

from tallystick.texts.escaping import for_shell
from tallystick_console import limits
from tallystick_console.console import ConsoleContext
from tallystick_console.web.site import PageRequest, Pages
from tallystick_console.web.text import translatable
from tallystick_gateway.store.status import read_offers

PAGES: Final = Pages[ConsoleContext]()
_SNIPPETS: Final = {
    "curl": """\
curl {origin}/v1/chat/completions \\
  -H "Authorization: Bearer $TALLYSTICK_API_KEY" \\
  -H "Content-Type: application/json" \\
  -d {body}""",
    "Python (openai)": """\
import os
from openai import OpenAI

client = OpenAI(base_url="{origin}/v1", api_key=os.environ["TALLYSTICK_API_KEY"])
response = client.chat.completions.create(
    model={model}, messages=[{{"role": "user", "content": "Hello!"}}]
)
print(response.choices[0].message.content)""",
    "Python (anthropic)": """\
import os
from anthropic import Anthropic

client = Anthropic(base_url="{origin}", api_key=os.environ["TALLYSTICK_API_KEY"])
response = client.messages.create(
    model={model}, max_tokens=256, messages=[{{"role": "user", "content": "Hello!"}}]
)
print(response.content[0].text)""",
    "Claude Code": """\
export ANTHROPIC_BASE_URL={origin}
export ANTHROPIC_AUTH_TOKEN="$TALLYSTICK_API_KEY"
claude --model {shell_model}""",
    "Codex (~/.codex/config.toml)": """\
model = {model}
model_provider = "tallystick"

[model_providers.tallystick]
name = "Tallystick"
base_url = "{origin}/v1"
env_key = "TALLYSTICK_API_KEY"
wire_api = "responses\"""",
}


@PAGES.get("/prices", menu=translatable("Models and prices"))
def prices(console: ConsoleContext, visit: PageRequest) -> Response:
    search, after = visit.query("search").casefold(), visit.query("after")
    key = visit.viewer.key if visit.viewer else None
    offers = [
        each
        for each in read_offers(console.database)
        if search in f"{each.model} {each.provider} {each.region or ''}".casefold()
        if key is None or each.model in (key.models or [each.model])
        if key is None or each.provider in (key.providers or [each.provider])
        if key is None or each.region in (key.regions or [each.region])
    ]
    models = sorted({each.model for each in offers if each.model > after})
    page = models[: limits.ROWS_PER_PAGE]
    shown = sorted((each for each in offers if each.model in page), key=lambda each: each.model)
    model = next((each.model for each in shown if each.max_output), "MODEL")
    body = json.dumps({"model": model, "messages": [{"role": "user", "content": "Hello!"}]})
    values = {"model": json.dumps(model), "shell_model": for_shell(model), "body": for_shell(body)}
    return visit.render(
        "prices",
        offers=shown,
        other_prices=_other_prices,
        following=page[-1] if len(models) > len(page) else "",
        discount=key.discount if key else 0,
        snippets={name: x.format(origin=visit.base_url, **values) for name, x in _SNIPPETS.items()},
    )


def _other_prices(prices: dict[str, int]) -> list[tuple[str, int]]:
    """Returns the prices that the columns for input, output and cached input do not imply."""
    columns = {"input": ("input", "cache_write"), "output": ("output", "reasoning", "citation")}
    implied = {start: prices.get(column) for column, starts in columns.items() for start in starts}
    implied["cache_read"] = prices.get("cache_read", prices.get("input"))
    return [
        (meter, price)
        for meter, price in prices.items()
        if not any(meter.startswith(start) and price == same for start, same in implied.items())
    ]
