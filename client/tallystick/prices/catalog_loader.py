"""Loads price catalogs from files, from bytes or from the copies bundled with the package.

A file is JSON, optionally gzip-compressed, or a CSV or TOML price table. LiteLLM's format is a JSON
object of models, and that of genai-prices is a list of providers. Decompression is size-limited to
guard against gzip bombs.
"""

import gzip
import io
import zlib
from enum import Enum
from pathlib import Path
from typing import Final

from tallystick.prices import data
from tallystick.prices._rejections import advice_for, describe, find_rejections
from tallystick.prices.catalog import PriceCatalog
from tallystick.prices.errors import BookUnreadable
from tallystick.prices.genai_prices_import import import_genai
from tallystick.prices.import_helpers import ImportPolicy
from tallystick.prices.limits import MAX_BOOK_BYTES
from tallystick.prices.litellm import import_litellm
from tallystick.prices.price_table_import import Seller, import_table, is_table
from tallystick.texts.text_files import read_bytes
from tallystick_ledger.config.text_files import decode_text
from tallystick_ledger.errors import SavedTextError

_GZIP: Final = b"\x1f\x8b"


class Bundled(Enum):
    """The public price catalogs that ship with the package.

    `data/NOTICE.md` lists their sources, dates and licences.
    """

    LITELLM = data.LITELLM
    GENAI = data.GENAI


def bundled_book(which: Bundled, policy: ImportPolicy | None = None) -> PriceCatalog:
    """Loads one of the bundled price catalogs.

    `policy` enables repairs and additions, which are off by default.
    """
    return import_book(data.read(which.value), policy)


def open_book(
    path: Path, policy: ImportPolicy | None = None, seller: Seller | None = None
) -> PriceCatalog:
    """Loads a LiteLLM or genai-prices JSON file, or a CSV or TOML table, possibly gzipped.

    By default, nothing is repaired or added. `seller` applies to a price table.

    Raises:
        BookUnreadable: The file is missing, invalid or too large, or none of its prices can be
            read.
    """
    try:
        packed = read_bytes(path, MAX_BOOK_BYTES)
    except OSError as error:
        raise BookUnreadable(f"Failed to read {path}: {error.strerror}.") from error
    book = import_book(_decompress(packed), policy, seller)
    if not book.providers:
        rejections = find_rejections(book)
        items = rejections.blocking + rejections.others
        reason = describe(items) or "it lists none"
        raise BookUnreadable(f"No price in {path} can be read: {reason}.", advice=advice_for(items))
    return book


def import_book(
    content: bytes, policy: ImportPolicy | None = None, seller: Seller | None = None
) -> PriceCatalog:
    """Parses an uncompressed LiteLLM, genai-prices, CSV or TOML catalog, detecting the format.

    By default, nothing is repaired or added. `seller` applies to a price table.

    Raises:
        BookUnreadable: The content is not a valid price catalog.
    """
    try:
        text = decode_text(content)
        if is_table(text):
            return import_table(text, seller)
    except SavedTextError as error:
        raise BookUnreadable(
            f"Invalid price list: {error}.", advice="Fix the file and try again."
        ) from error
    is_list = text.lstrip().startswith("[")
    return import_genai(content, policy) if is_list else import_litellm(content, policy)


def _decompress(content: bytes) -> bytes:
    if content.startswith(_GZIP):
        try:
            with gzip.GzipFile(fileobj=io.BytesIO(content)) as stream:
                content = stream.read(MAX_BOOK_BYTES + 1)
        except (OSError, EOFError, zlib.error) as error:
            raise BookUnreadable(f"Failed to decompress the price catalog: {error}.") from error
    if len(content) > MAX_BOOK_BYTES:
        raise BookUnreadable(f"The price catalog exceeds the limit of {MAX_BOOK_BYTES:,} bytes.")
    return content
