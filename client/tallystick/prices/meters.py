"""Meters: the quantities that a price can apply to.

Meters are *disjoint*: a cached prompt token counts only as `cache_read`, and a hidden reasoning
token only as `reasoning`. A charge is therefore a plain sum, with no subtraction.
`tallystick.prices.adapters` converts other conventions, such as OpenAI's inclusion of cached tokens
in `prompt_tokens`.

Meter numbers (u16) are stored in ledger records and never change; 0 means no meter. The high byte
is the group: 0x01 input tokens, 0x02 output tokens, 0x03 counted items, 0x04 time, 0x05 data. A
request's *input length*, which selects the price band, is the sum of group 0x01, so it always
agrees with the usage.

Any other name is a seller's own meter, such as `gb_hour`. It counts items, and its number is made
from its name, so it sorts after the standard meters.

`SAME_AS` maps each specific meter to its parents, such as audio input to input. It does not affect
billing directly: an importer uses it to add SAME_AS lines when its policy says so, and reports
them.
"""

import re
import unicodedata
from dataclasses import dataclass
from enum import IntEnum
from functools import cached_property, lru_cache
from typing import Final

from tallystick.errors import InvalidArgument
from tallystick.prices.limits import MAX_CACHED_METERS
from tallystick_ledger.limits import MAX_NAME_BYTES


class Meter(IntEnum):
    """A billable quantity, such as input tokens. `METERS` describes the standard ones.

    A seller's own meter is an instance too, but no member. Compare meters with `==`.
    """

    INPUT = 0x0101
    INPUT_AUDIO = 0x0102
    INPUT_IMAGE = 0x0103
    INPUT_VIDEO = 0x0104
    INPUT_TOOL = 0x0105
    CACHE_READ = 0x0111
    CACHE_READ_AUDIO = 0x0112
    CACHE_READ_IMAGE = 0x0113
    CACHE_READ_VIDEO = 0x0114
    CACHE_READ_EXPLICIT = 0x0115
    CACHE_WRITE = 0x0121
    CACHE_WRITE_5M = 0x0122
    CACHE_WRITE_1H = 0x0123
    CACHE_WRITE_12H = 0x0124
    CACHE_WRITE_AUDIO = 0x0125

    OUTPUT = 0x0201
    OUTPUT_AUDIO = 0x0202
    OUTPUT_IMAGE = 0x0203
    OUTPUT_VIDEO = 0x0204
    REASONING = 0x0211
    CITATION = 0x0212

    REQUEST = 0x0301
    TOOL_CALL = 0x0302
    WEB_SEARCH = 0x0303
    MAPS_SEARCH = 0x0304
    QUERY = 0x0305
    CODE_SESSION = 0x0306
    TEXT_MESSAGE = 0x0307
    PAGE = 0x0308
    PAGE_ANNOTATED = 0x0309
    IMAGE_IN = 0x0311
    IMAGE_OUT = 0x0312
    PIXEL_IN = 0x0313
    PIXEL_OUT = 0x0314
    CHARACTER_IN = 0x0315
    CHARACTER_OUT = 0x0316
    FILE_SEARCH = 0x0317
    UNKNOWN = 0x03FF

    GPU_SECOND = 0x0401
    AUDIO_SECOND_IN = 0x0402
    AUDIO_SECOND_OUT = 0x0403
    VIDEO_SECOND_IN = 0x0404
    VIDEO_SECOND_OUT = 0x0405

    DATA_GB = 0x0501

    @cached_property
    def label(self) -> str:
        """The meter's lowercase name, such as `cache_read`."""
        return self.name.lower()

    @cached_property
    def group(self) -> "Group":
        return Group(self >> 8)

    def __reduce_ex__(self, protocol: object) -> tuple[object, tuple[str]]:
        return meter_named, (self.label,)


class Group(IntEnum):
    """A category of meters, stored in the high byte of a meter's number."""

    INPUT_TOKENS = 1
    OUTPUT_TOKENS = 2
    COUNTED = 3
    TIME = 4
    DATA = 5


@dataclass(frozen=True, slots=True)
class MeterInfo:
    unit: str
    meaning: str


METERS: Final[dict[Meter, MeterInfo]] = {
    Meter.INPUT: MeterInfo("token", "text prompt tokens not counted by a more specific meter"),
    Meter.INPUT_AUDIO: MeterInfo("token", "audio prompt tokens, not cached"),
    Meter.INPUT_IMAGE: MeterInfo("token", "image and document prompt tokens, not cached"),
    Meter.INPUT_VIDEO: MeterInfo("token", "video prompt tokens, not cached"),
    Meter.INPUT_TOOL: MeterInfo("token", "prompt tokens added by the provider's built-in tools"),
    Meter.CACHE_READ: MeterInfo("token", "text prompt tokens read from a cache"),
    Meter.CACHE_READ_AUDIO: MeterInfo("token", "audio prompt tokens read from a cache"),
    Meter.CACHE_READ_IMAGE: MeterInfo("token", "image prompt tokens read from a cache"),
    Meter.CACHE_READ_VIDEO: MeterInfo("token", "video prompt tokens read from a cache"),
    Meter.CACHE_READ_EXPLICIT: MeterInfo(
        "token", "prompt tokens read from a cache that the caller created"
    ),
    Meter.CACHE_WRITE: MeterInfo("token", "prompt tokens written to a cache, lifetime not stated"),
    Meter.CACHE_WRITE_5M: MeterInfo("token", "written to a cache for five minutes"),
    Meter.CACHE_WRITE_1H: MeterInfo("token", "written to a cache for an hour"),
    Meter.CACHE_WRITE_12H: MeterInfo("token", "written to a cache for twelve hours"),
    Meter.CACHE_WRITE_AUDIO: MeterInfo("token", "audio prompt tokens written to a cache"),
    Meter.OUTPUT: MeterInfo("token", "text output tokens not counted by a more specific meter"),
    Meter.OUTPUT_AUDIO: MeterInfo("token", "audio output tokens"),
    Meter.OUTPUT_IMAGE: MeterInfo("token", "image output tokens"),
    Meter.OUTPUT_VIDEO: MeterInfo("token", "video output tokens"),
    Meter.REASONING: MeterInfo("token", "hidden reasoning tokens"),
    Meter.CITATION: MeterInfo("token", "output tokens of citations"),
    Meter.REQUEST: MeterInfo("request", "requests"),
    Meter.TOOL_CALL: MeterInfo("call", "calls of a tool"),
    Meter.WEB_SEARCH: MeterInfo("call", "searches of the web by the model"),
    Meter.MAPS_SEARCH: MeterInfo("call", "searches of a map service by the model"),
    Meter.QUERY: MeterInfo("query", "queries of a search, rerank or vector service"),
    Meter.CODE_SESSION: MeterInfo("session", "sessions of a code interpreter"),
    Meter.TEXT_MESSAGE: MeterInfo("message", "text messages"),
    Meter.PAGE: MeterInfo("page", "document pages read"),
    Meter.PAGE_ANNOTATED: MeterInfo("page", "document pages read with annotation"),
    Meter.IMAGE_IN: MeterInfo("image", "input images"),
    Meter.IMAGE_OUT: MeterInfo("image", "generated images"),
    Meter.PIXEL_IN: MeterInfo("pixel", "input pixels"),
    Meter.PIXEL_OUT: MeterInfo("pixel", "generated pixels"),
    Meter.CHARACTER_IN: MeterInfo("character", "input characters"),
    Meter.CHARACTER_OUT: MeterInfo("character", "output characters"),
    Meter.FILE_SEARCH: MeterInfo("call", "searches of stored files by the model"),
    Meter.UNKNOWN: MeterInfo("nothing", "never counted; a placeholder for a missing price"),
    Meter.GPU_SECOND: MeterInfo("second", "seconds of one accelerator"),
    Meter.AUDIO_SECOND_IN: MeterInfo("second", "seconds of input audio"),
    Meter.AUDIO_SECOND_OUT: MeterInfo("second", "seconds of generated audio"),
    Meter.VIDEO_SECOND_IN: MeterInfo("second", "seconds of input video"),
    Meter.VIDEO_SECOND_OUT: MeterInfo("second", "seconds of generated video"),
    Meter.DATA_GB: MeterInfo("gigabyte", "gigabytes (10^9 bytes) of data"),
}

# Each meter's direct parents. Every chain ends at INPUT or OUTPUT.
SAME_AS: Final[dict[Meter, tuple[Meter, ...]]] = {
    Meter.INPUT_AUDIO: (Meter.INPUT,),
    Meter.INPUT_IMAGE: (Meter.INPUT,),
    Meter.INPUT_VIDEO: (Meter.INPUT,),
    Meter.INPUT_TOOL: (Meter.INPUT,),
    Meter.CACHE_READ: (Meter.INPUT,),
    Meter.CACHE_READ_AUDIO: (Meter.CACHE_READ, Meter.INPUT_AUDIO),
    Meter.CACHE_READ_IMAGE: (Meter.CACHE_READ, Meter.INPUT_IMAGE),
    Meter.CACHE_READ_VIDEO: (Meter.CACHE_READ, Meter.INPUT_VIDEO),
    Meter.CACHE_READ_EXPLICIT: (Meter.CACHE_READ,),
    Meter.CACHE_WRITE: (Meter.INPUT,),
    Meter.CACHE_WRITE_5M: (Meter.CACHE_WRITE,),
    Meter.CACHE_WRITE_1H: (Meter.CACHE_WRITE,),
    Meter.CACHE_WRITE_12H: (Meter.CACHE_WRITE,),
    Meter.CACHE_WRITE_AUDIO: (Meter.CACHE_WRITE, Meter.INPUT_AUDIO),
    Meter.OUTPUT_AUDIO: (Meter.OUTPUT,),
    Meter.OUTPUT_IMAGE: (Meter.OUTPUT,),
    Meter.OUTPUT_VIDEO: (Meter.OUTPUT,),
    Meter.REASONING: (Meter.OUTPUT,),
    Meter.CITATION: (Meter.OUTPUT,),
}

# Meters that the APIs document as billed at their parent's price, so price lists omit them. OpenAI,
# Anthropic and Google bill reasoning as output. Google bills images, video and tool input as text,
# and so does OpenAI for images. Anthropic's default cache write price is the 5-minute one. Audio is
# always priced separately.
DOCUMENTED: Final[dict[Meter, Meter]] = {
    Meter.REASONING: Meter.OUTPUT,
    Meter.INPUT_IMAGE: Meter.INPUT,
    Meter.INPUT_VIDEO: Meter.INPUT,
    Meter.INPUT_TOOL: Meter.INPUT,
    Meter.CACHE_READ_IMAGE: Meter.CACHE_READ,
    Meter.CACHE_READ_VIDEO: Meter.CACHE_READ,
    Meter.CACHE_WRITE_5M: Meter.CACHE_WRITE,
}

# Text-to-speech models, whose output price is the price of audio output.
SPEAKS: Final = re.compile(r"(?:^|[-_./])tts(?:[-_.]|$)", re.IGNORECASE)

BY_LABEL: Final[dict[str, Meter]] = {meter.label: meter for meter in Meter}


def meter_named(label: str) -> Meter:
    """Returns the standard meter of this name, or else a seller's own.

    Raises:
        InvalidArgument: The text cannot be a meter's name.
    """
    return BY_LABEL.get(label) or _own_meter(label)


@lru_cache(MAX_CACHED_METERS)
def _own_meter(label: str) -> Meter:
    is_readable = label.isprintable() and label == label.strip() and not {",", "="} & set(label)
    if not is_readable or not 0 < len(label.encode()) <= MAX_NAME_BYTES:
        raise InvalidArgument(
            f"Invalid meter: {label[:MAX_NAME_BYTES]!r}.",
            advice="Use a name such as input or gb_hour, without a comma or an equals sign.",
        )
    label = unicodedata.normalize("NFC", label)
    number = int.from_bytes(label.encode(), "big") << 16
    meter = int.__new__(Meter, number)
    vars(meter).update(_name_=label, _value_=number, label=label, group=Group.COUNTED)
    return meter
