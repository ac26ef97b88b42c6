"""Counts tokens with a model's own `tokenizer.json`, for models that have one configured.

Encoding runs in a thread, so it keeps no other call waiting.
"""

import asyncio
import os
from collections.abc import Callable, Iterable
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, Final, Self, TypeAlias

from tallystick_gateway import limits
from tallystick_gateway.apis.base import Request
from tallystick_gateway.problems.errors import ConfigurationError
from tallystick_gateway.upstreams.chat_template import ChatTemplate

_FILE: Final = "tokenizer.json"
_PATH_PREFIXES: Final = ("/", ".", "~")
# Counts a text's tokens. The flag says whether the names of special tokens count as text.
_Count: TypeAlias = Callable[[str, bool], int]

# Otherwise a download describes this machine's software. It is set on import, because a new
# variable can crash a thread of gRPC that is reading the environment.
os.environ.setdefault("HF_HUB_DISABLE_TELEMETRY", "1")


class Tokenizer:
    def __init__(self, count: _Count, template: ChatTemplate | None) -> None:
        self._template = template
        self._count = count

    @classmethod
    def load(cls, name: str, home: Path) -> Self:
        """Loads a tokenizer. This blocks, possibly for seconds.

        `name` is a folder with `tokenizer.json`, relative to `home`, or a model on huggingface.co.

        Raises:
            ConfigurationError: It cannot be loaded, or `tokenizers` is missing.
        """
        try:
            import tokenizers  # noqa: PLC0415 - an extra
        except ModuleNotFoundError as error:
            raise ConfigurationError(
                f"The tokenizer {name} needs {error.name}, which is not installed.",
                advice="Run: pip install tokenizers",
            ) from error
        folder = home / Path(name).expanduser()
        try:
            if folder.is_dir() or name.startswith(_PATH_PREFIXES):
                count = _counter(tokenizers.Tokenizer.from_file(str(folder / _FILE)))
                return cls(count, ChatTemplate.load(name, lambda file: folder / file))
            count = _counter(tokenizers.Tokenizer.from_pretrained(name))
            download = partial(import_module("huggingface_hub").hf_hub_download, name)
            return cls(count, ChatTemplate.load(name, download))
        except ConfigurationError:
            raise
        except Exception as error:  # which is what tokenizers raises before version 1
            reason = str(error.__cause__ or error).partition("\n")[0].rstrip(".")
            raise ConfigurationError(
                f"The tokenizer {name} cannot be loaded: {reason}.",
                advice=f"Set `tokenizer` to a directory that contains {_FILE}, or to a model on "
                "huggingface.co.",
            ) from error

    async def count(self, texts: Iterable[str], *, special_as_text: bool = False) -> int:
        """Returns the token count of the given texts, tokenizing each text separately.

        `special_as_text` encodes the names of special tokens as text, which takes more tokens.
        """
        return await asyncio.to_thread(
            sum, (self.count_one(x, special_as_text=special_as_text) for x in texts)
        )

    def count_prompt(self, request: Request) -> int | None:
        """Returns the tokens of a prompt in the chat template, if it can be rendered. It blocks."""
        is_large = request.size_bytes > limits.MAX_ENCODED_BYTES
        if is_large or request.prompt.messages > limits.MAX_RECOUNTED_MESSAGES:
            return None
        text = self._template and self._template.render(request)
        return self.count_one(text) if text else None

    def count_fixed_prompt(self, request: Request, *, with_tools: bool) -> int | None:
        """Returns the tokens that the chat template adds to any conversation, if they are known."""
        text = self._template and self._template.render_fixed_prompt(request, with_tools=with_tools)
        return self.count_one(text) if text else None

    def count_one(self, text: str, *, special_as_text: bool = False) -> int:
        """Like `count`, but it blocks."""
        # JSON allows unpaired surrogates, which reach the model as replacement characters.
        valid = text.encode("utf-8", "surrogatepass").decode("utf-8", "replace")
        return self._count(valid, special_as_text)


def _counter(loaded: Any) -> _Count:  # noqa: ANN401 - the class differs between versions
    """Supports tokenizers before version 1 too, which vLLM, transformers and LiteLLM require."""
    if hasattr(loaded, "compile"):
        encode = partial(
            loaded.compile().encode, add_special_tokens=False, padding=None, truncation=None
        )
        return lambda text, as_text: len(encode(text, encode_special_tokens=as_text))
    loaded.no_padding()
    loaded.no_truncation()
    encoders = {False: loaded, True: type(loaded).from_str(loaded.to_str())}
    encoders[True].encode_special_tokens = True
    # Only the functions for batches release the GIL.
    return lambda text, as_text: len(
        encoders[as_text].encode_batch_fast([text], add_special_tokens=False)[0]
    )
