"""The root of the errors that TRex defines, and the quoting in their advice.

An error that is also a built-in one names the root last, as in ``(ValueError, BaseTrexError)``.
So it is still created and printed as the built-in one.
"""


class BaseTrexError(Exception):
    """The base of every error class of TRex that a program can get: from a client, a listener, a
    voter, a service or a test. :class:`TrexError` is only the branch for requests to the cluster.

    A wrong argument may still raise a plain ``ValueError`` or ``TypeError``, and the operating
    system an ``OSError``."""


def quoted(word: str) -> str:
    """``word`` as one argument of a command that a message advises."""
    if word.isascii() and all(each.isalnum() or each in "/._-" for each in word):
        return word
    return "'" + word.replace("'", "'\\''") + "'"
