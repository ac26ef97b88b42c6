"""Different ways to write the same amount."""

import random
import re

from tallystick.texts.amounts import format_amount

_FULL_WIDTH = {code: code + 0xFEE0 for code in range(0x21, 0x7F)} | {0x20: 0x3000}


def spelled(rng: random.Random, steps: int, symbol: str, exponent: int) -> list[str]:
    """Returns the words of an amount in one of its unambiguous spellings."""
    exact = format_amount(steps, symbol, exponent)
    number = exact.removesuffix(f" {symbol}")
    whole, _, fraction = number.partition(".")
    grouped = f"{int(whole):,}"
    ways = [[number, symbol], [exact], [symbol, number], [exact.translate(_FULL_WIDTH)]]
    if re.fullmatch("[A-Z][A-Z0-9._-]*", symbol) and not re.fullmatch("E[0-9-]*", symbol):
        ways.append([number + symbol])
    if fraction and (len(fraction) != 3 or len(whole) > 3 or whole == "0"):
        ways.append([f"{whole},{fraction}", symbol])
    if fraction or grouped.count(",") > 1:
        point = "." if fraction else ""
        ways.append([f"{grouped}{point}{fraction}", symbol])
        ways.append([f"{grouped.replace(',', ' ')}{point}{fraction}", symbol])
    if fraction and "," in grouped:
        ways.append([f"{grouped.replace(',', '.')},{fraction}", symbol])
    return rng.choice(ways)
