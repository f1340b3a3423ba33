"""Checks the prefixes of a certificate, a trust rule or a user, and decides what a writer with
``--prefix`` may read."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated, TypeAlias

import typer

from trex_paxos.cli.common import USAGE, end

if TYPE_CHECKING:
    from trex_paxos.core.access import Grant
    from trex_paxos.core.access.outside import Rule
    from trex_paxos.runtime.http.users import User

Rights: TypeAlias = "Grant | Rule | User"

ReadAll = Annotated[
    bool,
    typer.Option(
        "--read-all", help="Allow reading all keys, so that --prefix limits only writing."
    ),
]
OpenPrefixes = Annotated[
    bool,
    typer.Option(
        "--force",
        help="Accept a prefix that ends in a letter or digit for a new NAME. The prefix app also "
        "covers app-dev/.",
    ),
]


def check_prefixes(
    asked: Rights, find_previous: Callable[[], Rights | None], *, force: bool
) -> None:
    """Exit if a new name would get a prefix such as ``app``, which also covers ``app-dev/``.
    ``find_previous`` is as for :func:`read_limit`."""
    for option, prefixes in (("--prefix", asked.prefixes), ("--read-prefix", asked.read_prefixes)):
        for prefix in prefixes:
            if prefix[-1:].isalnum() and not force and find_previous() is None:
                end(
                    USAGE,
                    f"{option} {prefix!r} also covers names such as {prefix + '-dev/'!r}, so "
                    f"nothing was changed. Pass {option} {prefix + '/'!r}, or add --force if you "
                    "mean every name that begins like this, for example to grant a single lock",
                )


def read_limit(
    asked: Rights, find_previous: Callable[[], Rights | None], *, read_all: bool
) -> tuple[str, ...]:
    """The read prefixes for a command whose options are ``asked``; none if all may be read.

    ``find_previous`` returns the rights that the name has had so far, or None for a new name. It is
    called only if the options leave the limit open.
    """
    if read_all and asked.read_prefixes:
        end(USAGE, "Pass --read-all or --read-prefix, not both")
    if read_all or asked.read_prefixes or not asked.prefixes or getattr(asked, "follows", False):
        return asked.read_prefixes
    previous = find_previous()
    if previous is None:
        return asked.prefixes
    # A limit that only repeated the write prefixes must not outlive a change of those prefixes.
    if previous.read_prefixes and set(previous.read_prefixes) <= set(previous.prefixes):
        return previous.read_prefixes if previous.prefixes == asked.prefixes else asked.prefixes
    return previous.read_prefixes
