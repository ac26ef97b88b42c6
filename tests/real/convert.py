"""Converts two small Hugging Face models to GGUF, the format that llama-server loads.

conda-forge's llama.cpp has no converter, and the upstream one needs torch. This one supports only
what the tests need: a Llama model with a byte-level BPE tokenizer, and a BERT encoder.

    python -m tests.real.convert chat chat.gguf
"""

import json
import struct
import sys
from collections.abc import Iterator
from pathlib import Path

import gguf
import numpy as np
from huggingface_hub import hf_hub_download

CHAT_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
EMBEDDING_MODEL = "sentence-transformers/all-MiniLM-L6-v2"


class Checkpoint:
    """The configuration, tokenizer and weights of a model on the Hugging Face Hub."""

    def __init__(self, repository: str) -> None:
        self.repository = repository
        self.config = self.load_json("config.json")
        self.tokenizer = self.load_json("tokenizer.json")

    def load_json(self, name: str) -> dict:
        return json.loads(Path(hf_hub_download(self.repository, name)).read_bytes())

    def vocabulary(self) -> tuple[list[str], list[gguf.TokenType]]:
        """Returns the tokens and their types, in the order of their ids."""
        by_id = {number: token for token, number in self.tokenizer["model"]["vocab"].items()}
        control = {added["id"] for added in self.tokenizer["added_tokens"]}
        ids = range(len(by_id))
        types = [gguf.TokenType.CONTROL if i in control else gguf.TokenType.NORMAL for i in ids]
        return [by_id[i] for i in ids], types

    def weights(self) -> Iterator[tuple[str, np.ndarray]]:
        """Yields each floating-point tensor of the safetensors file as float32."""
        with Path(hf_hub_download(self.repository, "model.safetensors")).open("rb") as file:
            (header_bytes,) = struct.unpack("<Q", file.read(8))
            header = json.loads(file.read(header_bytes))
            for name, entry in header.items():
                if entry.get("dtype") not in {"F32", "BF16"}:
                    continue
                first, last = entry["data_offsets"]
                file.seek(8 + header_bytes + first)
                content = file.read(last - first)
                if entry["dtype"] == "BF16":  # the upper half of a float32
                    content = (np.frombuffer(content, "<u2").astype("<u4") << 16).tobytes()
                yield name, np.frombuffer(content, "<f4").reshape(entry["shape"])

    def new_writer(self, path: Path, architecture: str) -> gguf.GGUFWriter:
        """Returns a writer with the dimensions that both architectures have."""
        writer = gguf.GGUFWriter(path, architecture)
        for add, key in (
            (writer.add_context_length, "max_position_embeddings"),
            (writer.add_embedding_length, "hidden_size"),
            (writer.add_feed_forward_length, "intermediate_size"),
            (writer.add_block_count, "num_hidden_layers"),
            (writer.add_head_count, "num_attention_heads"),
        ):
            add(self.config[key])
        return writer


def convert_chat_model(path: Path) -> None:
    """Writes the chat model, with its matrices quantized to Q8_0."""
    model = Checkpoint(CHAT_MODEL)
    config = model.config
    writer = model.new_writer(path, "llama")
    writer.add_head_count_kv(config["num_key_value_heads"])
    writer.add_rope_freq_base(config["rope_theta"])
    writer.add_layer_norm_rms_eps(config["rms_norm_eps"])

    tokens, types = model.vocabulary()
    merges = model.tokenizer["model"]["merges"]
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("smollm")
    writer.add_token_list(tokens)
    writer.add_token_types(types)
    writer.add_token_merges([" ".join(pair) if isinstance(pair, list) else pair for pair in merges])
    writer.add_add_bos_token(False)
    writer.add_bos_token_id(config["bos_token_id"])
    writer.add_eos_token_id(config["eos_token_id"])
    writer.add_chat_template(model.load_json("tokenizer_config.json")["chat_template"])

    names = gguf.TensorNameMap(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
    head_size = config["hidden_size"] // config["num_attention_heads"]
    q8 = gguf.GGMLQuantizationType.Q8_0
    for name, weights in model.weights():
        target = names.get_name(name, try_suffixes=[".weight"])
        if weights.ndim == 1:
            writer.add_tensor(target, weights)
            continue
        is_rotary = name.endswith(("q_proj.weight", "k_proj.weight"))
        rows = weights[_interleaved(len(weights), head_size)] if is_rotary else weights
        writer.add_tensor(target, gguf.quantize(rows, q8), raw_dtype=q8)
    _finish(writer)


def _interleaved(row_count: int, head_size: int) -> list[int]:
    """Returns the row order for llama.cpp's rotary embedding.

    Transformers pairs row i of a head with row i + head_size / 2; llama.cpp pairs adjacent rows.
    """
    half = head_size // 2
    return [
        head + i + offset
        for head in range(0, row_count, head_size)
        for i in range(half)
        for offset in (0, half)
    ]


def convert_embedding_model(path: Path) -> None:
    """Writes the embedding model in float32, with mean pooling."""
    model = Checkpoint(EMBEDDING_MODEL)
    writer = model.new_writer(path, "bert")
    writer.add_pooling_type(gguf.PoolingType.MEAN)
    writer.add_causal_attention(False)
    writer.add_layer_norm_eps(model.config["layer_norm_eps"])

    tokens, types = model.vocabulary()
    writer.add_tokenizer_model("bert")
    writer.add_token_list([_mark_word_start(token) for token in tokens])
    writer.add_token_types(types)
    writer.add_token_type_count(model.config["type_vocab_size"])

    names = gguf.TensorNameMap(gguf.MODEL_ARCH.BERT, model.config["num_hidden_layers"])
    for name, weights in model.weights():
        if not name.startswith("pooler"):  # mean pooling does not use it
            writer.add_tensor(names.get_name(name, try_suffixes=[".weight", ".bias"]), weights)
    _finish(writer)


def _mark_word_start(token: str) -> str:
    """Converts a WordPiece token, which marks continuations, to one that marks word starts."""
    if token.startswith("##"):
        return token.removeprefix("##")
    is_special = len(token) > 2 and token[0] + token[-1] == "[]"
    return token if is_special else "\N{LOWER ONE EIGHTH BLOCK}" + token


def _finish(writer: gguf.GGUFWriter) -> None:
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


CONVERTERS = {"chat": convert_chat_model, "embed": convert_embedding_model}

if __name__ == "__main__":
    CONVERTERS[sys.argv[1]](Path(sys.argv[2]))
