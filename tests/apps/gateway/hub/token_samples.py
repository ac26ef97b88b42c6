"""A route, a chat template and requests whose tokens a hub checks."""

from tests.apps.gateway.conftest import HELLO

from tallystick_gateway.settings import Route

ROUTE = Route(upstream="http://127.0.0.1:1/v1", max_output=100)
TEMPLATE = (
    "{% for x in messages %}<|im_start|>{{ x.role }}\n{{ x.content }}<|im_end|>{% endfor %}"
    "{% if tools %}{{ tools | tojson }}{% endif %}<|im_start|>"
)
TOOL = {"type": "function", "function": {"name": "f", "parameters": {}}}
BODIES = {
    "chat/completions": {"messages": HELLO},
    "responses": {"input": "Hello!"},
    "messages": {"messages": HELLO, "max_tokens": 100},
    "completions": {"prompt": "Hello!"},
}
