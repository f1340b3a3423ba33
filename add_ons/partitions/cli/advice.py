"""Builds the ``trex partitions`` command lines that messages suggest to the user."""

from __future__ import annotations

import shlex


def command_line(verb: str, group: str, name: str, *options: str) -> str:
    """The command line ``trex partitions VERB GROUP NAME``, in backquotes, which the user can copy
    into a shell whatever characters ``name`` has."""
    words = [*options, "--", name] if name.startswith("-") else [name, *options]
    return f"`trex partitions {shlex.join([verb, group, *words])}`"
