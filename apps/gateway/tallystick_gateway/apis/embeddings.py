"""The embeddings and rerank APIs. Both charge only for input tokens, and serve models configured
with `max_output = 0`.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import ClassVar, Final

from tallystick_gateway import limits
from tallystick_gateway.apis import request_allowlist
from tallystick_gateway.apis.base import Api, ChargeReport, Request, ResponseParser
from tallystick_gateway.apis.json_codec import Json, RawJson, as_object, dumps, utf8_size
from tallystick_gateway.apis.request_allowlist import Schema, text
from tallystick_gateway.apis.upstream_errors import upstream_error
from tallystick_gateway.apis.usage_tracker import UsageTracker
from tallystick_gateway.problems.errors import UpstreamError, malformed_response

_DATA: Final = re.compile(rb'"data"\s*:\s*(?=\[)')


class Embeddings(Api):
    path = "embeddings"
    generates = False
    required: ClassVar[tuple[str, ...]] = ("input",)
    rules: ClassVar[Schema] = {
        "input": request_allowlist.inputs,
        **request_allowlist.options(
            """
            add_special_tokens dimensions embd_normalize encoding_format input_type normalize task
            truncate truncate_prompt_tokens user
            """
        ),
    }

    def complete(self, request: Request, _: Json) -> None:
        """Finishes parsing a request, and enforces the limit on the number of inputs."""
        if request.prompt.messages > limits.MAX_INPUTS:
            raise request_allowlist.expected(
                self.required[0], f"at most {limits.MAX_INPUTS:,} items"
            )

    def reader(self, request: Request, tracker: UsageTracker) -> "InputOnlyReader":
        return InputOnlyReader(request, tracker)


class Rerank(Embeddings):
    """`/v1/rerank`, in the format of Jina and Cohere."""

    path = "rerank"
    required = ("documents", "query")
    rules: ClassVar[Schema] = {
        "query": text,
        "documents": request_allowlist.conversation(
            request_allowlist.text_or(request_allowlist.nested({"text": text}))
        ),
        **request_allowlist.options(
            "max_tokens_per_doc return_documents top_n truncate_prompt_tokens user"
        ),
    }

    def complete(self, request: Request, given: Json) -> None:
        """Finishes parsing a request, and counts the query once per document because the model
        reads it with each one.
        """
        super().complete(request, given)
        repeats, query = request.prompt.messages - 1, request.fields["query"]
        request.prompt.texts += [query] * repeats
        request.prompt.text_bytes += utf8_size(query) * repeats
        request.size_bytes += utf8_size(query) * repeats


class InputOnlyReader(ResponseParser):
    """Reads a response without output tokens."""

    _is_array = False  # SGLang reranks into a bare array, which has no place for the cost

    def read_body(self, data: bytes) -> bytes:
        self._is_array = data.startswith(b"[") and self._request.api.path == Rerank.path
        body = self._body = _parse_around_vectors(
            b'{"results":%s}' % data if self._is_array else data, self._parse_without_cost
        )
        if body.get("error"):
            raise upstream_error(self._request.route, self._request.model, body)
        if "data" not in body and "results" not in body:
            raise malformed_response()
        usage = body.get("usage") or body.get("tokens") or as_object(body.get("meta")).get("tokens")
        self._usage = as_object(usage)
        self._tracker.add_usage(self._usage)
        self.is_complete = self.is_done = True
        return b""

    def response_body(self, summary: ChargeReport, paid_share: float = 1.0) -> bytes:
        if self._is_array:
            return dumps(self._truncate_output(self._body, paid_share)["results"])
        return super().response_body(summary, paid_share)

    def _truncate_output(self, body: Json, share: float) -> Json:
        name = "data" if "data" in body else "results"
        items = body[name]
        if isinstance(items, RawJson):
            with suppress(UpstreamError):  # vectors that cannot be counted are withheld
                items = self.parse(b'{"data":' + items.text + b"}")["data"]
        return {**body, name: items[: int(len(items) * share)] if type(items) is list else []}

    def _usage_object(self, summary: ChargeReport) -> Json:
        return dict.fromkeys(("prompt_tokens", "total_tokens"), summary.usage.input_length)


def _parse_around_vectors(data: bytes, parse: Callable[[bytes], Json]) -> Json:
    """Parses a response but skips its `data` field, because parsing millions of floats would block
    the event loop.
    """
    found, end = _DATA.search(data, 0, 4_096), data.rfind(b"]") + 1
    if found is not None and data.find(b'"usage"', found.end(), end) < 0 < end - found.end():
        with suppress(UpstreamError):  # the last array was not that of `data`
            body = parse(data[: found.end()] + b"0" + data[end:])
            if body.get("data") == 0:
                return {**body, "data": RawJson(data[found.end() : end])}
    return parse(data)
