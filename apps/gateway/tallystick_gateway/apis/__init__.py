"""The APIs that the gateway serves. Requests and responses are never translated between them.

To add one, subclass `Api` and `ResponseParser` in a module like `embeddings.py`, and list it here.
"""

from typing import Final

from tallystick_gateway.apis.base import Api
from tallystick_gateway.apis.chat import Chat
from tallystick_gateway.apis.completions import Completions
from tallystick_gateway.apis.embeddings import Embeddings, Rerank
from tallystick_gateway.apis.messages import Messages
from tallystick_gateway.apis.responses import Responses

CHAT: Final = Chat()
MESSAGES: Final = Messages()
# By their paths below `/v1`, which are the same on the model server.
APIS: Final[dict[str, Api]] = {
    api.path: api for api in (CHAT, Completions(), Responses(), MESSAGES, Embeddings(), Rerank())
}
