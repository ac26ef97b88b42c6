"""Price catalogs, usage parsing and exact charge calculation.

Example:
    catalog = bundled_book(Bundled.GENAI)       # or open_book(path)
    reading = read_usage(response)              # OpenAI, Anthropic, Gemini, Bedrock, OpenTelemetry
    charge = catalog.price("openai", reading.model, reading.usage, at_ns)
    charge.amount_nano, charge.exact, charge.parts

This package never contacts a node, reads a clock or uses floats. Any uncertainty raises a typed
error (see `errors`) and never results in a price of zero.

| module | contents |
|---|---|
| meters, usage | disjoint meters and their counts |
| adapters | parsers for providers' usage objects |
| lines, windows, card | price lines, their time windows, and rate card lookup |
| pricing | the charge calculation, with a single rounding step |
| literals, drafts, litellm, genai, matching | importers for the two public catalogs |
| table | the importer for your own price table |
| ledger | conversion of price lines to their ledger form |
| report | the entries that an import rejected, repaired, added and flagged |
| catalog, load | the price catalog, and how to open one |
"""

from tallystick.prices.adapters import Dialect, Reading, detect, join_events, read_usage
from tallystick.prices.catalog import Found, Offer, PriceCatalog
from tallystick.prices.catalog_loader import Bundled, bundled_book, import_book, open_book
from tallystick.prices.errors import (
    BookUnreadable,
    LineRefused,
    PriceError,
    UnknownModel,
    Unpriced,
    UsageRefused,
)
from tallystick.prices.import_helpers import ImportPolicy
from tallystick.prices.import_report import Action, ImportReport, Item, Reason
from tallystick.prices.meters import METERS, Group, Meter
from tallystick.prices.price_lines import ANY, STANDARD, LineFlag, PriceLine
from tallystick.prices.price_table_import import Seller
from tallystick.prices.pricing import Charge, Part
from tallystick.prices.rate_card import Card, Served
from tallystick.prices.time_windows import ALWAYS, Window
from tallystick.prices.usage import Usage, parse_usage

__all__ = [
    "ALWAYS",
    "ANY",
    "METERS",
    "STANDARD",
    "Action",
    "BookUnreadable",
    "Bundled",
    "Card",
    "Charge",
    "Dialect",
    "Found",
    "Group",
    "ImportPolicy",
    "ImportReport",
    "Item",
    "LineFlag",
    "LineRefused",
    "Meter",
    "Offer",
    "Part",
    "PriceCatalog",
    "PriceError",
    "PriceLine",
    "Reading",
    "Reason",
    "Seller",
    "Served",
    "UnknownModel",
    "Unpriced",
    "Usage",
    "UsageRefused",
    "Window",
    "bundled_book",
    "detect",
    "import_book",
    "join_events",
    "open_book",
    "parse_usage",
    "read_usage",
]
