"""The operator's page."""

from typing import Final

from tallystick_console.console import Console
from tallystick_console.web.site import Pages

PAGES: Final = Pages[Console]()
