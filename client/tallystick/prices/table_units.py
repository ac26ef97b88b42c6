"""Finds currencies and scales, such as "USD per 1M tokens", in a price table.

The scale is the number of tokens that a price is for. Text either *declares* a scale or currency,
as in the title "Prices in EUR per 1K tokens", or only *mentions* one, as in "1K tokens are about
750 words". Declarations are applied. A mention is never applied, but `price_table_import` refuses a
list that would otherwise be read with a default that the mention contradicts.
"""

import re
import unicodedata
from dataclasses import dataclass
from typing import Final, TypeAlias

MILLION: Final = 1_000_000
Currency: TypeAlias = tuple[str, ...]
"""The currency codes that a sign or word can stand for, most common first."""

DOLLAR: Final[Currency] = ("USD", "CAD", "AUD", "NZD", "SGD", "HKD", "TWD", "MXN")
YEN_SIGN: Final[Currency] = ("CNY", "JPY")
CENTS: Final[Currency] = ("cents",)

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
    ("SEK", "NOK", "DKK"): "kr|kronor|kroner",
    ("CNY", "TWD", "HKD"): "(?<![词詞单單多])元",
    DOLLAR: r"\$|dollars?|ドル",
    YEN_SIGN: "¥",
    CENTS: r"(?:us ?|euro ?)?(?<!per )cents?|¢|pence|美分|[分厘](?= ?[/每])"
    "|(?:milli|micro|nano) ?(?:dollars?|usd)",
}
_CURRENCIES: Final = [*_CURRENCY_WORDS.items(), *(((code,), code) for code in _CODES.split())]
# Word boundaries that also hold next to digits and Chinese characters.
_START: Final = "(?:(?<![a-z])|(?![a-z]))"
_END: Final = "(?:(?![a-z])|(?<![a-z]))"
_CURRENCY: Final = re.compile(
    rf"{_START}(?:in )?(?:{'|'.join(f'({words})' for _, words in _CURRENCIES)}){_END}",
    re.IGNORECASE,
)
# "Prices in CRD": a unit that is not listed above.
_OTHER_UNIT: Final = re.compile(
    r"(?i:prices?|costs?|rates?|amounts?)(?: are)? in ([A-Z]{3,8}|credits|points)\b"
    r"|(?i:currency|unit): ?([A-Z]{3,8})\b|(积分)"
)
_MULTIPLIERS: Final = {
    100: "hundred|百",
    1_000: r"k|kilo|thousands?|tsd\.?|tausend|mille|тыс\w*\.?|千(?![问問帆])|천",
    10_000: "[万萬]",
    MILLION: r"m|mm|mn|mln|mio\.?|millions?|millionen|mill[oó]n(?:es)?|млн\.?|百[万萬]|백만",
    10_000_000: "千[万萬]",
    100_000_000: "[亿億]",
    1_000_000_000: "b|bn|billion|十[亿億]",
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
# Phrases about limits and context lengths, which are unrelated to prices.
_SIZE_BEFORE: Final = re.compile(
    r"(?:context|window|length|limit|max(?:imum)?|min(?:imum)?|up to|over|above|[<>≤≥]|上下文)\W*$",
    re.IGNORECASE,
)
_SIZE_AFTER: Final = re.compile(r"\W*(?:context|window|ctx|上下文)", re.IGNORECASE)
_AMOUNT_BEFORE: Final = re.compile(r"(?:[0-9][.,][0-9]+|[$€£¥] ?[0-9]+) ?(?:[A-Z]{3}|[$€元])? ?$")
_FILLER: Final = re.compile(
    r"\b(?:all|are|is|in|the|a|per|for|of|and|prices?|priced|pricing|costs?|rates?|fees?|units?|"
    r"currency|notes?|tok(?:en)?s?|preise?|prix|precios?)\b"
    r"|价格|價格|单价|單價|定价|费用|計費|计费|单位|單位|料金|価格|単価|币种|注",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class Units:
    """The scales (such as per 1M tokens) and currencies found in a text, and the remaining text,
    `rest`.

    A scale is the number of tokens per price, or 0 for a unit other than tokens. Mentioned units,
    unlike declared ones, may not apply to the prices.
    """

    scales: frozenset[int] = frozenset()
    currencies: frozenset[Currency] = frozenset()
    mentioned_scales: frozenset[int] = frozenset()
    mentioned_currencies: frozenset[Currency] = frozenset()
    rest: str = ""

    @property
    def is_only_units(self) -> bool:
        """Whether the text contains nothing but currencies, scales and filler words."""
        return not re.search(r"[^\W_]", without_filler(self.rest))

    def as_mentions(self) -> "Units":
        return Units(
            mentioned_scales=self.scales | self.mentioned_scales,
            mentioned_currencies=self.currencies | self.mentioned_currencies,
        )


def without_filler(text: str) -> str:
    return _FILLER.sub(" ", text)


def label_units(text: str) -> Units:
    """Extracts the currencies and scales from a heading or unit cell, and treats all of them as
    applying to the prices.
    """
    text = re.sub(r"(?<=[a-z]{2})(?=[A-Z0-9])|(?<=[0-9][KM])(?=[A-Z][a-z])", " ", _normalize(text))
    text = re.sub(r"(?<=[A-Z]{3})(?=[A-Z][a-z]{2})", " ", text)
    scales: set[int] = set()

    def take(match: re.Match[str]) -> str:
        scale = _parse_scale(match)
        if scale is None or match[0].strip().lower() in {"thousands", "millions"}:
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


def title_units(text: str) -> Units:
    """Extracts the currencies and scales from a title or comment, separating those that apply to
    the table from passing mentions.
    """
    text = re.sub(r"(?:https?://|www\.)\S+", "", text)
    label = label_units(text)
    if label.is_only_units:
        return label
    text = _normalize(text)
    declared, mentioned = set[int](), set[int]()
    for match in _QUANTITY.finditer(text):
        scale, before = _parse_scale(match), text[: match.start()]
        if scale is None or _SIZE_AFTER.match(text, match.end()):
            continue
        if match["per"] or match["suffix"]:
            if not match["other"]:
                (declared if _is_declaration(match, scale) else mentioned).add(scale)
        elif scale and not _SIZE_BEFORE.search(before):
            mentioned.add(scale)
    currencies, others = set[Currency](), set[Currency]()
    for match in _CURRENCY.finditer(text):
        if not _is_part_of_amount(match):
            follows_number = re.search(r"(?<![0-9./-])[0-9]{1,3} ?$", text[: match.start()])
            (others if follows_number else currencies).add(_parse_currency(match))
    others |= {(match[match.lastindex or 0].upper(),) for match in _OTHER_UNIT.finditer(text)}
    others |= {(each,) for each in _CURRENCY.sub("", text) if unicodedata.category(each) == "Sc"}
    return Units(
        frozenset(declared),
        frozenset(currencies),
        frozenset(mentioned),
        frozenset(() if currencies else others),
        text,
    )


def note_units(text: str) -> Units:
    """Extracts the currencies and scales from a note. They apply to the prices only if the note
    contains nothing else.
    """
    units = title_units(text)
    is_explicit = re.search(r"(?i)per|tok|[/每]", text) or not units.scales  # "1M" may be a size
    return units if units.is_only_units and is_explicit else units.as_mentions()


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
    if not digits and not is_rate and not match["tokens"] and len(word) == 1:
        return None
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


def _is_declaration(match: re.Match[str], scale: int) -> bool:
    """Returns whether a "per N" phrase in a sentence states how many tokens the table's prices are
    for.
    """
    before, after = match.string[: match.start()], match.string[match.end() :]
    if not scale or _AMOUNT_BEFORE.search(before):  # "fine-tuning costs $0.008 per 1K tokens"
        return False
    if not match["tokens"] and re.match(r" ?(?!in\b|[A-Z]{3}\b)[^\W\d]", after):  # "per 1K users"
        return False
    per = (match["per"] or "").strip(" -").lower()
    if per == "/" and before[-1:].isdigit():  # "1/1000"
        return False
    return per not in _FOR or scale in {1, 1_000, MILLION}  # "for 100K tokens or fewer"


def _parse_currency(match: re.Match[str]) -> Currency:
    return _CURRENCIES[(match.lastindex or 1) - 1][0]


def _extract_currencies(text: str) -> tuple[frozenset[Currency], str]:
    return frozenset(map(_parse_currency, _CURRENCY.finditer(text))), _CURRENCY.sub(" ", text)


def _is_part_of_amount(match: re.Match[str]) -> bool:
    """Returns whether a currency sign belongs to an amount, as in "$5"."""
    before, after = match.string[: match.start()], match.string[match.end() :]
    if not match[0][-1].isalpha() and after[:1].isdigit():
        return True
    amount = re.search(r"(?<![\w./-])[0-9]{1,3}([.,][0-9]{2})? ?$", before)
    return bool(amount and (amount[1] or re.match(r" per \S+ (?!tok)", after)))
