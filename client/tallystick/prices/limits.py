"""Constants and size limits of the `prices` package."""

from typing import Final

# Prices, counts and thresholds are u64 in a ledger record.
MAX_U64: Final = (1 << 64) - 1
# Prices are in nano-units per million, which is precise enough for the cheapest tokens on the
# market.
PRICE_UNITS: Final = 1_000_000
NANO: Final = 1_000_000_000
# Maximum name length in UTF-8 bytes. The longest model name in the public catalogs has 97.
MAX_NAME_BYTES: Final = 200

# How many of the sellers' own meters are kept ready. Any other is made again from its name.
MAX_CACHED_METERS: Final = 1_024

MINUTES_PER_DAY: Final = 1_440
MINUTES_PER_WEEK: Final = 7 * MINUTES_PER_DAY
NS_PER_MINUTE: Final = 60 * NANO

# Maximum uncompressed catalog size, about 100 times the larger public catalog (2.6 MB).
MAX_BOOK_BYTES: Final = 256 << 20
# The maximum number of decimals of a unit on the ledger.
MAX_UNIT_EXPONENT: Final = 18
# Limits on a number in a catalog. No real price needs more, and a huge exponent would exhaust
# memory.
MAX_LITERAL_CHARACTERS: Final = 64
MAX_EXPONENT: Final = 64
# Limits on a catalog's regular expressions. With no groups, one unbounded repetition and short
# input, matching takes at most quadratic time, so a malicious catalog cannot stall the importer.
MAX_PATTERN_CHARACTERS: Final = 200
MAX_PATTERN_REPETITIONS: Final = 1
MAX_MODEL_CHARACTERS: Final = 200
# Maximum length of a column heading. A row with a longer cell is not the header.
MAX_LABEL_CHARACTERS: Final = 200
# Maximum nesting of `or` and `and` rules. Real rules nest three deep.
MAX_RULE_DEPTH: Final = 16

# Token prices outside this range are probably off by a factor of 1,000 or more, such as a
# per-million price entered per token. Real prices range from about 0.001 to 600 USD per million
# tokens. Characters and pixels cost no more than tokens.
OUTLIER_NANO_PER_MILLION: Final = 1_000 * NANO
LEAST_NANO_PER_MILLION: Final = NANO // 1_000
# Real per-item and per-second prices go up to 0.60 USD each.
OUTLIER_PIECE_NANO_PER_MILLION: Final = 5_000_000 * NANO
