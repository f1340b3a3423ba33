"""Tools for the tests of programs that use TRex. docs/testing.md describes them."""

from typing import TYPE_CHECKING

from trex_paxos.lazy import lazily

__all__: list[str] = []

if not TYPE_CHECKING:  # else a type checker would take any name for one of this package
    __getattr__ = lazily(__name__, __all__, ())
