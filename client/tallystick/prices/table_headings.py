"""Interprets the column headings of a price table.

A heading is reduced to a set of words by removing its scale, currency and filler words ("price",
"tokens") and normalising synonyms and translations. An unrecognised heading causes the table to be
rejected, because the column could be a price or a condition such as a region.

A table has either a PRICE column for each meter, or the columns METER, AMOUNT and QUANTITY.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from tallystick.prices.import_helpers import TOKENS
from tallystick.prices.meters import BY_LABEL, Meter
from tallystick.texts.table_units import Units, label_units, without_filler
from tallystick_ledger.config.toml_json_parsing import did_you_mean


class Role(Enum):
    MODEL = auto()
    PRICE = auto()
    METER = auto()
    AMOUNT = auto()
    QUANTITY = auto()
    UNIT = auto()
    NOTE = auto()
    IGNORED = auto()
    UNKNOWN = auto()


_METERS: Final = {label: meter for label, meter in BY_LABEL.items() if meter.group in TOKENS}
_SYNONYMS: Final = {
    "input": "inputs prompt prompts eingabe entrée entrada 输入 輸入 提示词 提示 入力 입력",
    "output": "outputs out completion completions response generated ausgabe sortie salida "
    "输出 輸出 补全 出力 출력",
    "cache": "caching 缓存 緩存 快取 キャッシュ",
    "cache read": "cached",
    "cache miss": "uncached",
    "read": "reads hit hits 命中 读取 讀取",
    "miss": "misses 未命中",
    "write": "writes creation 写入 寫入 创建",
    "reasoning": "thinking 思考 推理",
    "model": "models llm modell modèle modelo 模型 モデル 모델",
    "name": "名称 名稱 名",
    "id": "identifier slug 标识",
    "provider": "providers vendor company organization developer creator publisher platform "
    "anbieter hersteller 厂商 廠商 厂家 供应商 供應商 提供商 服务商 平台 公司",
    "comment": "comments remark remarks description details bemerkung bemerkungen notiz 备注 備註 "
    "備考 说明 描述",
    "context": "ctx kontext 上下文",
    "length": "window size 长度 長度 窗口",
    "max": "maximum 最大",
    "date": "datum updated 日期 更新时间 更新日期",
    "url": "link source 来源 链接",
    "type": "category family 类型 类别 系列",
    "index": "no nr 序号",
    "unit": "währung einheit 货币 貨幣",
    "": "& refreshes billing text base standard 文本",
}
_REPLACEMENTS: Final = {word: to for to, words in _SYNONYMS.items() for word in words.split()}
_CJK_WORD: Final = re.compile(
    "|".join(sorted((each for each in _REPLACEMENTS if each >= "\u3000"), key=len, reverse=True))
)
_PRICES: Final = {
    **{frozenset(label.split("_")): meter for label, meter in _METERS.items()},
    **{
        frozenset({"input", *label.split("_")}): meter
        for label, meter in _METERS.items()
        if label.startswith("cache")
    },
    frozenset({"cache", "input"}): Meter.CACHE_READ,
    frozenset({"cache", "miss"}): Meter.INPUT,
    frozenset({"cache", "miss", "input"}): Meter.INPUT,
    frozenset({"reasoning", "output"}): Meter.REASONING,
}
# Model column headings, in order of preference for the name that clients send.
_MODELS: Final = [
    frozenset(each.split())
    for each in ("api model id", "api model name", "api model", "api name", "model id", "model")
] + [frozenset({"model", "name"}), frozenset({"name"}), frozenset({"id"})]
_IGNORED: Final = {
    frozenset(each.split())
    for each in (
        "provider",
        "provider name",
        "provider id",
        "display name",
        "type",
        "model type",
        "context",
        "context length",
        "max context",
        "max context length",
        "max",
        "max input",
        "max output",
        "max output length",
        "max input length",
        "date",
        "last date",
        "url",
        "release date",
        "index",
        "#",
        "version",
        "modality",
        "license",
        "knowledge cutoff",
    )
}
_METER_TABLE_ROLES: Final = {"meter": Role.METER, "price": Role.AMOUNT, "per": Role.QUANTITY}
_LENGTH_BAND: Final = re.compile(
    r"(?i)(?<![a-z])(?:above|over|below|under|long|up.to)(?![a-z])|[<>≤≥]|[0-9]k?[-~][0-9]+k"
    "|以上|以下|以内|超过"
)
_UNIT_HEADING: Final = re.compile(r"(?i)unit|currency|^per\b|[单單]位|币种")


@dataclass(frozen=True, slots=True)
class Heading:
    """A parsed column heading, with `text` as written in the file.

    `meter` is for a PRICE column. Of the MODEL columns, the one with the lowest `rank` is used.
    """

    text: str
    role: Role
    units: Units
    meter: Meter | None = None
    rank: int = 0

    @property
    def advice(self) -> str:
        """The error text for an unrecognised heading, with a suggestion if possible."""
        if _LENGTH_BAND.search(self.text):
            return (
                "looks like a length band, which a table cannot have; write the price list in "
                "LiteLLM's JSON format, with fields such as input_cost_per_token_above_32k_tokens"
            )
        words = _split_words(self.units.rest)
        similar = did_you_mean("_".join(words), _METERS)
        if similar and not {"input", "output", "cache"} & set(words):
            return f"is unknown{similar}"
        return (
            "is unknown; name it input, output or another token meter of `tallystick prices "
            "meters`, or delete it. For any other meter, use the columns model, meter, price and "
            "per"
        )


def parse_header(cells: Iterable[str]) -> list[Heading]:
    """Parses a CSV file's headings. `price` and `per` have a meaning only beside `meter`."""
    headings = [parse_heading(cell) for cell in cells]
    if not any(each.text.casefold() == "meter" for each in headings):
        return headings
    return [
        replace(each, role=_METER_TABLE_ROLES.get(_first_word(each), each.role))
        for each in headings
    ]


def _first_word(heading: Heading) -> str:
    """Returns the first word of a heading that has only units besides, or else ""."""
    word, rest = re.split(r"(?![a-z])", heading.text.casefold(), maxsplit=1)
    units = label_units(heading.text[len(word) :])
    is_price = word == "price" and units.is_only_units
    return word if is_price or not rest else ""


def parse_heading(text: str) -> Heading:
    name, _, suffix = text.partition("(")
    meter = BY_LABEL.get(name.strip().casefold(), Meter.UNKNOWN)
    is_counted = meter is not Meter.UNKNOWN and meter.group not in TOKENS
    if is_counted and (units := label_units(suffix)).is_only_units:
        return Heading(text, Role.PRICE, units, meter)
    units = label_units(text)
    words = frozenset(_split_words(units.rest))
    if words not in _PRICES:
        for code in re.findall(r"\b[A-Z]{3}\b", units.rest):  # a custom unit of the seller
            if words - {code.lower()} in _PRICES:
                words -= {code.lower()}
                units = replace(units, currencies=units.currencies | {(code,)})
    if not words and re.search(r"(?i)\bin\b", units.rest):
        words = frozenset({"input"})  # price_in
    if words in _PRICES:
        return Heading(text, Role.PRICE, units, _PRICES[words])
    if words in _MODELS:
        return Heading(text, Role.MODEL, units, rank=_MODELS.index(words))
    is_plain = not units.scales and not units.currencies
    if words == {"unit"} or (not words and is_plain and _UNIT_HEADING.search(text)):
        return Heading(text, Role.UNIT, units)
    if words <= {"comment"}:
        return Heading(text, Role.NOTE, units)
    return Heading(text, Role.IGNORED if words in _IGNORED else Role.UNKNOWN, units)


def _split_words(text: str) -> list[str]:
    spaced = _CJK_WORD.sub(lambda match: f" {_REPLACEMENTS[match[0]]} ", text.casefold())
    words = re.findall(r"\w+|[^\w\s()\[\]/,.:*、【】-]", without_filler(spaced))
    return " ".join(_REPLACEMENTS.get(word, word) for word in words).split()
