"""Reads a server's list of models, which also shows whether the server is up.

Most servers follow OpenAI's `GET /models`. Anthropic requires headers of its own and has pages,
Together responds with a bare array, and OpenRouter lists its embedding models separately.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import urlencode, urlsplit

from aiohttp import ClientResponse

from tallystick_gateway import limits
from tallystick_gateway.apis import MESSAGES
from tallystick_gateway.apis.json_codec import Json, as_object, objects_in
from tallystick_gateway.isolation.fairness import ResponseBudget
from tallystick_gateway.settings import Route
from tallystick_gateway.upstreams.body import UpstreamBody

_MODEL_CHARACTERS: Final = 256
_MAX_CONTEXT: Final = 10**9  # as in the settings
_PAGE_SIZE: Final = 1_000  # the most that Anthropic allows
_CONTEXT_FIELDS: Final = (
    "max_model_len",  # vLLM and SGLang
    "context_length",  # OpenRouter, Together, and a loaded model of Ollama
    "context_window",  # Groq
    "max_context_length",  # Mistral
    "max_input_tokens",  # Anthropic
)

Get = Callable[[Route, str, Mapping[str, str]], Awaitable[ClientResponse]]


@dataclass(frozen=True, slots=True)
class ServerStatus:
    """A model server's health. `is_up` is true if it responded, unless the response was an error
    from a proxy or from a server still starting.

    `status` is the HTTP status of the request for its `models`; 0 without a response.
    `context_lengths` is by the server's name for each model, where it reports them.
    `entries` has all that the list says about each model. A health probe leaves it empty.
    `owners` has the models' `owned_by`, where programs such as vLLM put their own name.
    """

    status: int = 0
    models: frozenset[str] = frozenset()
    context_lengths: Mapping[str, int] = field(default_factory=dict)
    entries: Mapping[str, Json] = field(default_factory=dict)
    owners: frozenset[str] = frozenset()

    @property
    def is_up(self) -> bool:
        return self.status not in {0, 502, 503, 504}


class ModelListReader:
    """Reads one server's list. After an error, `status` has what was read until then."""

    def __init__(self, get: Get, route: Route, share: ResponseBudget, *, is_probe: bool) -> None:
        self._get = get
        self._route = route
        self._share = share
        self._is_probe = is_probe
        self._http_status = 0
        self._bytes_left = limits.MAX_MODEL_LIST_BYTES
        self._lengths: dict[str, int] = {}  # 0 if unknown
        self._entries: dict[str, Json] = {}
        self._owners: set[str] = set()
        self._is_openrouter = False

    @property
    def status(self) -> ServerStatus:
        lengths = {name: length for name, length in self._lengths.items() if length}
        if lengths and len(self._lengths) == 1:
            lengths[""] = max(lengths.values())  # such a server often accepts any name
        models, owners = frozenset(self._lengths), frozenset(self._owners)
        return ServerStatus(self._http_status, models, lengths, self._entries, owners)

    async def read(self) -> None:
        """Sends Anthropic's headers only where needed, because they change other servers' lists."""
        if urlsplit(self._route.upstream).hostname != "api.anthropic.com":
            await self._read_pages("models", {})
        if self._http_status in {0, 400, 401}:
            key = {"x-api-key": self._route.secret} if self._route.secret else {}
            await self._read_pages("models", MESSAGES.forwarded_headers({}) | key)
        if self._is_openrouter:
            await self._read_pages("embeddings/models", {})

    async def _read_pages(self, path: str, headers: Mapping[str, str]) -> None:
        query = ""
        for _ in range(limits.MAX_MODEL_LIST_PAGES):
            count = len(self._lengths)
            last = await self._read_page(path + query, headers)
            if not last or len(self._lengths) == count:
                return
            query = "?" + urlencode({"limit": _PAGE_SIZE, "after_id": last}, errors="replace")

    async def _read_page(self, path: str, headers: Mapping[str, str]) -> str:
        """Returns the ID of the page's last model if more pages follow."""
        response = await self._get(self._route, path, headers)
        with closing(UpstreamBody(response, self._share)) as source:
            if self._http_status != 200:
                self._http_status = response.status
            if response.status != 200:
                return ""
            data = (await source.read_all(limit=self._bytes_left)).strip()
            self._bytes_left -= len(data)
            page = source.parse(b'{"data":%b}' % data if data.startswith(b"[") else data)
        # llama.cpp has the capabilities in a second list.
        details = {str(each.get("model")): each for each in objects_in(page.get("models"))}
        name = ""
        for entry in objects_in(page.get("data"))[: limits.MAX_LISTED_MODELS - len(self._lengths)]:
            name = str(entry.get("id"))[:_MODEL_CHARACTERS]
            self._lengths[name] = context_length(entry)
            if type(owner := entry.get("owned_by")) is str:
                self._owners.add(owner[:_MODEL_CHARACTERS])
            self._is_openrouter |= "top_provider" in entry
            if not self._is_probe:
                self._entries[name] = details.get(name, {}) | entry
        return name if page.get("has_more") is True else ""


def context_length(entry: Json) -> int:
    """Returns the context in a server's description of a model, or 0."""
    lengths = *map(entry.get, _CONTEXT_FIELDS), as_object(entry.get("meta")).get("n_ctx")
    return next((x for x in lengths if type(x) is int and 0 < x <= _MAX_CONTEXT), 0)
