"""What the tests of the manual share: where its programs are, and the anchors of a page."""

from __future__ import annotations

import re
import sys
from functools import cache
from pathlib import Path

DEADLINE_S = 60
BIN = Path(sys.executable).parent


def prose(text: str) -> str:
    """``text`` without its blocks of code."""
    return re.sub(r"^```.*?^```", "", text, flags=re.MULTILINE | re.DOTALL)


@cache
def anchors(text: str) -> set[str]:
    """The anchors that GitHub makes of the headings in ``text``, and those that it sets itself."""
    headings = re.findall(r"^#+ (.*)", prose(text), re.MULTILINE)
    made = {re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings}
    return made | set(re.findall(r'<a id="([\w-]+)">', prose(text)))
