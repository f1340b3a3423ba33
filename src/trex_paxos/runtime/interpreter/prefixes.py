"""The common prefix of texts. Python has deprecated its own function for that."""

from collections.abc import Collection


def shared_prefix(texts: Collection[str]) -> str:
    """The longest common prefix of ``texts``; "" if there are none."""
    first, last = min(texts, default=""), max(texts, default="")
    return next((first[:at] for at, each in enumerate(first) if each != last[at]), first)
