"""Prints what one version of TRex offers, as the lines of a list.

``lists.survey`` starts this program, with the code of that version on the path. So the modules of
this folder use only what every release has, or else look first whether it is there.

A tour may get new steps. Keep its old ones, because the list has the keys that they show.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

from tests.released.survey import (
    data,
    listener,
    pickles,
    programs,
    python_names,
    services,
    variables,
    voters,
)

TOURS = {"data": data, "listener": listener, "voters": voters, "services": services}


def main(part: str, checkout: Path) -> None:
    match part:
        case "python":
            lines = set(python_names.lines(checkout, json.load(sys.stdin)))
        case "pickles":
            lines = set(pickles.lines(json.load(sys.stdin)))
        case "programs":
            lines = {*programs.lines(checkout), *variables.lines(checkout)}
        case _:
            lines = TOURS[part].lines(checkout)
    Path("lines.json").write_text(json.dumps(sorted(lines)))


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
