"""A method's encoded result as JSON, for callers without the class.

``schemas`` describes the JSON.
"""

from __future__ import annotations

import json
from decimal import Decimal

import msgspec

from trex_paxos.service.values.packing import decode_untyped, shown_items


def json_of_result(data: bytes) -> str:
    """An encoded value as JSON. Bytes become base64. NaN, the infinities and all keys become text.

    Containers are taken apart and never built, because a key may be an object that Python cannot
    hash without the object's class, and the nesting may be deeper than a recursion could follow.
    """
    written: list[str] = []
    todo: list[str | bytes] = [data]
    while todo:
        part = todo.pop()
        if isinstance(part, str):
            written.append(part)
        elif isinstance(found := shown_items(part), bytes):
            todo.append(found)
        elif found is not None:
            brackets, items = "{}" if found.is_map else "[]", found.items
            inside: list[str | bytes] = []
            for at, item in enumerate(items):
                if brackets == "[]" or at % 2:
                    inside += item, ","
                else:
                    key = json_of_result(item)
                    inside += key if key.startswith('"') else json.dumps(key), ":"
            todo += brackets[1], *reversed(inside[:-1]), brackets[0]
        elif type(value := decode_untyped(part)) is int:
            written.append(str(Decimal(value)))  # str() refuses more than 4,300 digits
        else:
            if isinstance(value, float) and value - value != 0:
                value = json.dumps(value)
            written.append(msgspec.json.encode(value, enc_hook=str).decode())
    return "".join(written)
