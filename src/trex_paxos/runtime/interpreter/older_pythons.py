"""How Python 3.11 to 3.14 spell a piece of code, so that their stored checksums are recognized.

They spell it differently in two ways. Their syntax tree has no field ``is_lazy`` in an import, and
their ``repr`` escapes the characters that Unicode has added since.

Only readers use these spellings. If writers did, a voter of 0.14.0 would not find its functions in
a snapshot, and would take an equal state for a different one.
"""

from __future__ import annotations

import functools
import re
from typing import Final

_NEWLY_PRINTABLE: Final = (
    (  # Python 3.12
        "cf3 ece 10efd-10eff 1123f-11241 11b00-11b09 11f00-11f10 11f12-11f3a 11f3e-11f59 1342f "
        "13440-13455 1b132 1b155 1d2c0-1d2d3 1df25-1df2a 1e030-1e06d 1e08f 1e4d0-1e4f9 1f6dc "
        "1f774-1f776 1f77b-1f77f 1f7d9 1fa75-1fa77 1fa87-1fa88 1faad-1faaf 1fabb-1fabd 1fabf "
        "1face-1facf 1fada-1fadb 1fae8 1faf7-1faf8 2b739 31350-323af"
    ),
    (  # Python 3.13
        "2ffc-2fff 31ef 2ebf0-2ee5d"
    ),
    (  # Python 3.14
        "897 1b4e-1b4f 1b7f 1c89-1c8a 2427-2429 31e4-31e5 a7cb-a7cd a7da-a7dc 105c0-105f3 "
        "10d40-10d65 10d69-10d85 10d8e-10d8f 10ec2-10ec4 10efc 11380-11389 1138b 1138e "
        "11390-113b5 113b7-113c0 113c2 113c5 113c7-113ca 113cc-113d5 113d7-113d8 113e1-113e2 "
        "116d0-116e3 11bc0-11be1 11bf0-11bf9 11f5a 13460-143fa 16100-16139 16d40-16d79 18cff "
        "1cc00-1ccf9 1cd00-1ceb3 1e5d0-1e5fa 1e5ff 1f8b2-1f8bb 1f8c0-1f8c1 1fa89 1fa8f 1fabe "
        "1fac6 1fadc 1fadf 1fae9 1fbcb-1fbef"
    ),
    (  # Python 3.15
        "88f c5c cdc 1acf-1add 1ae0-1aeb 20c1 2b96 a7ce-a7cf a7d2 a7d4 a7f1 fbc3-fbd2 fd90-fd91 "
        "fdc8-fdce 10940-10959 10ec5-10ec7 10ed0-10ed8 10efa-10efb 11b60-11b67 11db0-11ddb "
        "11de0-11de9 16ea0-16eb8 16ebb-16ed3 16ff2-16ff6 187f8-187ff 18d09-18d1e 18d80-18df2 "
        "1ccfa-1ccfc 1ceba-1ced0 1cee0-1cef0 1e6c0-1e6de 1e6e0-1e6f5 1e6fe-1e6ff 1f6d8 "
        "1f777-1f77a 1f8d0-1f8d8 1fa54-1fa57 1fa8a 1fa8e 1fac8 1facd 1faea 1faef 1fbfa "
        "2b73a-2b73f 2cea2-2cead 323b0-33479"
    ),
)
"""The code points for which ``str.isprintable`` has become true in each Python, in hexadecimal."""


def spellings(text: str) -> list[str]:
    """``text`` as each Python from 3.11 to 3.15 writes it, the oldest first.

    ``text`` is a result of ``repr`` or ``ast.unparse``, or the text of a ``syntax_of``.
    """
    older = text.replace("[('is_lazy', 0), ", "[")
    if older.isascii():
        return [older] * len(_NEWLY_PRINTABLE) + [text]
    return [*(unknown.sub(_escaped, older) for unknown in _unknown_characters()), text]


def _escaped(character: re.Match[str]) -> str:
    return character[0].encode("unicode_escape").decode()


@functools.cache
def _unknown_characters() -> list[re.Pattern[str]]:
    """For each older Python, a pattern of the characters that only newer ones print."""
    added = [re.sub(r"(\w+) ?", lambda it: chr(int(it[1], 16)), each) for each in _NEWLY_PRINTABLE]
    return [re.compile(f"[{''.join(added[at:])}]") for at in range(len(added))]
