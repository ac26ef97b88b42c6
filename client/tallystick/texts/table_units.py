"""Reads currencies and scales, such as "USD per 1M tokens", in the headings and cells of a table.

The scale is the number of tokens that a price is for. `free_text` has the rule for titles.
"""

import re
import unicodedata
from collections.abc import Collection
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, TypeAlias

MILLION: Final = 1_000_000
Currency: TypeAlias = tuple[str, ...]
"""The currency codes that a sign or word can stand for, most common first."""

DOLLAR: Final[Currency] = ("USD", "CAD", "AUD", "NZD", "SGD", "HKD", "TWD", "MXN")
YEN_SIGN: Final[Currency] = ("CNY", "JPY")
NOT_WHOLE: Final[Currency] = ("a fraction or multiple of a currency",)

_CODES: Final = (
    "USD EUR GBP CNY JPY CHF CAD AUD NZD SGD HKD TWD KRW INR RUB BRL MXN SEK NOK DKK PLN CZK HUF "
    "ZAR AED SAR ILS THB VND IDR MYR UAH NGN USDC USDT"
)
_CURRENCY_WORDS: Final[dict[Currency, str]] = {
    ("USD",): r"us ?\$|u\.?s\.? dollars?|美元|美金",
    ("CAD",): r"ca?\$|canadian dollars?|加元",
    ("AUD",): r"au?\$|australian dollars?|澳元",
    ("NZD",): r"nz\$|new zealand dollars?",
    ("SGD",): r"s\$|singapore dollars?",
    ("HKD",): r"hk\$|hong kong dollars?|港元|港币",
    ("TWD",): r"nt\$|taiwan dollars?|新?[台臺][币幣]",
    ("BRL",): r"r\$|reais",
    ("EUR",): "€|euros?|欧元|歐元|ユーロ",
    ("GBP",): "£|pounds?|sterling|英镑",
    ("CNY",): "rmb|yuan|renminbi|人民[币幣]",
    ("JPY",): "yen|日元|円",
    ("KRW",): "₩|韩元|원",
    ("INR",): "₹|rupees?",
    ("RUB",): r"₽|rou?bles?|rubles?|\u0440\u0443\u0431\w*",
    ("CHF",): "francs?|franken",
    ("PLN",): "zł|zloty",
    ("SEK", "NOK", "DKK"): "(?-i:kr)|kronor|kroner",
    ("CNY", "TWD", "HKD"): "(?<![词詞单單多])元",
    DOLLAR: r"\$|dollars?|ドル",
    YEN_SIGN: "¥",
    NOT_WHOLE: r"(?:us ?|euro ?)?(?<!per )cents?|centimes?|centavos?|céntimos?|¢|pence|pennies|美分"
    r"|[分厘](?= ?[/每])|(?<!\w)[分角厘](?!\w)|[千万萬]美?元|minor units?|thousands?|millions?"
    r"|tausend|'000|teur|(?:k|milli ?|micro ?|nano ?)(?:dollars?|usd|eur|[$€])",
}
_CURRENCIES: Final = [*_CURRENCY_WORDS.items(), *(((code,), code) for code in _CODES.split())]
# Word boundaries that also hold next to digits and Chinese characters.
_START: Final = "(?:(?<![a-z])|(?![a-z]))"
_END: Final = "(?:(?![a-z])|(?<![a-z]))"
_CURRENCY: Final = re.compile(
    r"(?![\d\s.,])"  # saves trying every currency at each character of a number
    rf"{_START}(?:in )?(?:{'|'.join(f'({words})' for _, words in _CURRENCIES)}){_END}",
    re.IGNORECASE,
)
_MULTIPLIERS: Final = {
    100: "hundred|百",
    1_000: r"k|kilo|thousands?|tsd\.?|tausend|mille|тыс\w*\.?|千(?![问問帆])|천",
    10_000: "[万萬]",
    MILLION: r"m|mm|mn|mln|mio\.?|millions?|millionen|mill[oó]n(?:es)?|млн\.?|百[万萬]|백만",
    10_000_000: "千[万萬]",
    100_000_000: "[亿億]",
    1_000_000_000: "b(?= ?tok)|bn|billion|十[亿億]",
}
_TOKENS: Final = r"tok(?:en)?s?|tkns?|jetons?|токен\w*|令牌|词元|詞元|トークン|토큰"
_TEXT_UNITS: Final = "char(?:acter)?s?|words?|zeichen|字符|字|文字"
_OTHER_UNITS: Final = (
    "requests?|calls?|quer(?:y|ies)|search(?:es)?|images?|pages?|seconds?|minutes?|hours?|次|张"
)
_LONGEST_FIRST: Final = "|".join(reversed(_MULTIPLIERS.values()))
_QUANTITY: Final = re.compile(
    rf"(?P<per>(?:{_START}(?:per|(?-i:pro)|je|par|pour|por|for|each|every|за){_END}|[/每])[ -]?)?"
    rf"(?:(?<![a-z0-9.,])|(?<=per)|(?![a-z0-9]))(?P<article>(?:a|one|single|each|every) |一)?"
    r"(?P<number>10\^[0-9]|1e[0-9]|[0-9]{1,3}(?:[,.' ][0-9]{3})+(?![0-9])"
    r"|[0-9]{1,12}(?:\.[0-9]+)?)?"
    rf"(?:[ -]?(?P<multiplier>{_LONGEST_FIRST})(?:{_END}|(?=tok)))?"
    rf"(?:[ -]?(?:[个個]|de |of )? ?(?:(?P<meter>input|output|prompt|completion) (?=tok))?"
    rf"(?:(?P<tokens>{_TOKENS})|(?P<text>{_TEXT_UNITS})|(?P<other>{_OTHER_UNITS})){_END})?"
    r"(?P<suffix>あたり|当たり|당)?",
    re.IGNORECASE,
)
_FOR: Final = frozenset({"for", "pour"})
_FILLER: Final = re.compile(
    r"\b(?:all|are|is|in|the|a|per|for|of|and|prices?|priced|pricing|costs?|rates?|fees?|units?|"
    r"currency|notes?|tok(?:en)?s?|preise?|prix|precios?|amounts?|budgets?|"
    r"alle|beträge|en|montants?|importes?)\b"
    r"|金额|价格|價格|单价|單價|定价|费用|計費|计费|单位|單位|料金|価格|単価|币种|注",
    re.IGNORECASE,
)
_UNIT_WORD: Final = re.compile(r"(?i)\bunits?\b|[单單]位")
# A scale whose number is in a language that `_MULTIPLIERS` lacks, as in "por mil tokens".
_UNKNOWN_SCALE: Final = re.compile(rf"(?i)\b(?:per|pro|par|por|pour|za|за) \S+ (?:{_TOKENS})")


@dataclass(frozen=True, slots=True)
class Units:
    """The scales (such as per 1M tokens) and currencies found in a text, and the remaining text,
    `rest`.

    A scale is the number of tokens per price, or 0 for a unit other than tokens.
    """

    scales: frozenset[int] = frozenset()
    currencies: frozenset[Currency] = frozenset()
    rest: str = ""

    @property
    def is_only_units(self) -> bool:
        """Whether the text contains nothing but currencies, scales and filler words."""
        rest = without_filler(self.rest)
        return not any(x.isalnum() or x == "%" or unicodedata.category(x) == "Sc" for x in rest)

    def allows(self, symbol: str) -> bool:
        """Whether every currency in the text can be `symbol`, as `$` can be USD."""
        return all(symbol in each for each in self.currencies)


def without_filler(text: str) -> str:
    return _FILLER.sub(" ", text)


@lru_cache(maxsize=256)  # a table repeats its units in each row
def label_units(text: str) -> Units:
    """Extracts the currencies and scales from a heading or unit cell, and treats all of them as
    applying to the prices.
    """
    text = re.sub(r"(?<=[a-z]{2})(?=[A-Z0-9])|(?<=[0-9][KM])(?=[A-Z][a-z])", " ", _normalize(text))
    text = re.sub(r"(?<=[A-Z]{3})(?=[A-Z][a-z]{2})", " ", text)
    scales: set[int] = set()

    def take(match: re.Match[str]) -> str:
        scale = _parse_scale(match)
        if scale is None:
            return match[0]
        scales.add(scale)
        # "per 1K input tokens" also names the column.
        return f" {match['meter'] or ''} "

    currencies, rest = _extract_currencies(_QUANTITY.sub(take, text))
    return Units(frozenset(scales), currencies, rest=rest)


def price_units(text: str) -> Units:
    """Extracts the currency and scale from a price cell, leaving the number in `rest`."""
    text = text if re.search("[²³¹⁰-₟¼-¾]", text) else _normalize(text)  # 1.5² is not 1.52
    suffix = re.search(r"/|每|\bper\b", text, re.IGNORECASE)
    scales: frozenset[int] = frozenset()
    if suffix is not None:
        units = label_units(text[suffix.start() :])
        if units.scales and units.is_only_units and not units.currencies:
            scales, text = units.scales, text[: suffix.start()]
    currencies, rest = _extract_currencies(text)
    return Units(scales, currencies, rest=rest.strip())


def declared_units(text: str, symbols: Collection[str] = ()) -> Units | None:
    """Returns the units that a text declares, or None unless it consists of nothing else.

    `symbols` are units besides the well-known currencies, such as the ledger's own.
    """
    units = label_units(text)
    own = {word for word in re.findall(r"\w+", units.rest) if word in symbols}
    rest = re.sub(r"\w+", lambda word: "" if word[0] in own else word[0], units.rest)
    units = Units(units.scales, units.currencies | {(each,) for each in own}, rest)
    if not units.is_only_units or not (units.scales or units.currencies):
        return None
    # A bare "1M" or "1K tokens" may be a size.
    sizes = (x for x in _QUANTITY.finditer(_normalize(text)) if not (x["per"] or x["suffix"]))
    is_size = any(_parse_scale(each) is not None for each in sizes)
    return None if is_size and not _UNIT_WORD.search(text) else units


def mentions_other_units(text: str, symbol: str) -> bool:
    """Whether a text names a currency other than `symbol`, or a scale other than a million."""
    units = label_units(re.sub(r"(?:https?://|www\.)\S+", "", text))
    has_other_scale = units.scales - {MILLION} or _UNKNOWN_SCALE.search(units.rest)
    return bool(has_other_scale) or not units.allows(symbol)


def _normalize(text: str) -> str:
    return " ".join(unicodedata.normalize("NFKC", text.replace("_", " ")).split())


def _parse_scale(match: re.Match[str]) -> int | None:
    """Returns the token count in a phrase such as "per 1M tokens", 0 if the phrase counts something
    else, or None if it is not a scale.
    """
    digits, word = match["number"], match["multiplier"]
    is_rate = bool(match["per"] or match["suffix"])
    if match["text"] or match["other"]:
        return 0 if is_rate else None
    if not digits and not word:
        # Not in "prices for tokens" or "input/output token prices".
        per = (match["per"] or "").strip(" -").lower()
        is_phrase = (per in _FOR and not match["article"]) or (per == "/" and match["meter"])
        return 1 if is_rate and match["tokens"] and not is_phrase else None
    if not digits and not is_rate and not match["tokens"]:
        return None  # "thousand USD" is no number of tokens
    count = 1
    if digits and (power := re.fullmatch(r"(?i)(?:10\^|1e)([0-9])", digits)):
        count = 10 ** int(power[1])
    elif digits:
        count = 0 if re.search(r"\.[0-9]{1,2}$", digits) else int(re.sub("[^0-9]", "", digits))
    if word:
        count *= next(n for n, words in _MULTIPLIERS.items() if re.fullmatch(f"(?i){words}", word))
    is_common = count in {1_000, MILLION} or (count == 10_000 and not digits)
    is_round = count >= 100 and str(count).rstrip("0") == "1"
    return count if is_common or (is_rate and (is_round or match["tokens"])) else None


def _parse_currency(match: re.Match[str]) -> Currency:
    return _CURRENCIES[(match.lastindex or 1) - 1][0]


def _extract_currencies(text: str) -> tuple[frozenset[Currency], str]:
    currencies: set[Currency] = set()

    def take(match: re.Match[str]) -> str:
        currencies.add(_parse_currency(match))
        return " "

    rest = _CURRENCY.sub(take, text)
    return frozenset(currencies), rest
