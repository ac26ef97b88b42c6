"""Saves screenshots of every page of `tallystick dev --sample-traffic`.

python -m tests.browser.screenshots FOLDER README_PICTURE
"""

import sys
import tempfile
from pathlib import Path

from tests.browser.tour import chromium, every_page, variants

from tallystick_cluster.testing import running


def main(folder: Path, picture: Path) -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        running(Path(directory, "ledger"), "--sample-traffic") as dev,
        chromium() as browser,
    ):
        for name, page in every_page(browser, dev):
            for variant in variants(page):
                page.screenshot(path=folder / f"{name}-{variant}.png", full_page=True)
            if name == "seller-revenue":
                page.screenshot(path=picture)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
