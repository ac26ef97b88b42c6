"""A tokenizer that is small enough to check by hand, in the format that all versions read."""

import json
from pathlib import Path

import pytest


def write_tokenizer(folder: Path) -> None:
    """Writes one with 256 byte tokens and `hello`, configured to truncate prompts."""
    letters = [chr(code) for code in (*range(33, 127), *range(161, 173), *range(174, 324))]
    merges = [("h", "e"), ("he", "l"), ("hel", "l"), ("hell", "o")]
    texts = [*letters, *("".join(pair) for pair in merges)]
    flags = dict.fromkeys(("single_word", "lstrip", "rstrip", "normalized"), False)
    content = {
        "version": "1.0",
        "truncation": {"max_length": 5, "strategy": "LongestFirst", "stride": 0},
        "added_tokens": [
            {"id": number, "content": name, "special": True, **flags}
            for number, name in enumerate(("<|im_start|>", "<|im_end|>"), len(texts))
        ],
        "pre_tokenizer": {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": False},
        "model": {
            "type": "BPE",
            "vocab": {text: number for number, text in enumerate(texts)},
            "merges": merges,
        },
    }
    (folder / "tokenizer.json").write_text(json.dumps(content))


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "m").mkdir()
    write_tokenizer(tmp_path / "m")
    return tmp_path / "m"
