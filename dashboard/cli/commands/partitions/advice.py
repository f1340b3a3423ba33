"""Commands that a message advises."""

from __future__ import annotations

import shlex


def command_line(verb: str, group: str, name: str, *options: str) -> str:
    """A command line that can be copied, whatever ``name`` is."""
    words = [*options, "--", name] if name.startswith("-") else [name, *options]
    return f"`trex partitions {shlex.join([verb, group, *words])}`"
