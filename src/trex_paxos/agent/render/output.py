"""Limits the size of a template's output while it is produced, so that a faulty template cannot
use up the memory of a process that has other work."""

from __future__ import annotations

import io
from collections.abc import Iterable
from typing import Final

from jinja2 import nodes

from trex_paxos.agent.render.options import RenderError

OUTPUT_BYTES_MAX: Final = 64 << 20
"""This allows over 600 bytes for each member of the largest possible cluster."""
COUNTED: Final = "the counted text"
"""The name of the filter that applies the limit inside macros and blocks."""
_CAPTURES: Final = (nodes.Macro, nodes.CallBlock, nodes.AssignBlock, nodes.FilterBlock, nodes.Block)


def check_size(size: int) -> None:
    """Raise :class:`RenderError` if ``size`` bytes or characters are too many."""
    if size > OUTPUT_BYTES_MAX:
        raise RenderError(
            f"the output exceeds the limit of {OUTPUT_BYTES_MAX >> 20} MiB. Check the template's "
            "loops, or split it into several files"
        )


def collect(pieces: Iterable[str]) -> str:
    """Join the ``pieces`` that a template prints, and stop as soon as they exceed the limit."""
    size = 0
    # Closing frees the buffer. Jinja2 leaves a template's error in a cycle, with this frame.
    with io.StringIO() as text:
        for piece in pieces:
            size += text.write(piece)
            if size > OUTPUT_BYTES_MAX:
                break
        check_size(size)
        return text.getvalue()


def count_captured(tree: nodes.Template) -> None:
    """Pass what macros and blocks such as ``{% set %}`` print through the filter COUNTED, because
    :func:`collect` sees their text only once it is complete. Each place in the template is counted
    separately, so that text does not count again for each macro that passes it on."""
    captures: list[nodes.Node] = [*tree.find_all(_CAPTURES)]
    captures += [loop for loop in tree.find_all(nodes.For) if loop.recursive]
    outputs = {id(each): each for capture in captures for each in capture.find_all(nodes.Output)}
    for place, output in enumerate(outputs.values()):
        output.nodes = [
            nodes.Filter(each, COUNTED, [nodes.Const(place)], [], None, None, lineno=each.lineno)
            for each in output.nodes
        ]


def check_product(left: object, right: object) -> None:
    """Raise :class:`RenderError` if ``left * right`` would be a string above the limit."""
    for text, times in ((left, right), (right, left)):
        if isinstance(text, str) and isinstance(times, int):
            check_size(len(text) * times)
