"""The base class of TRex's errors, and shell quoting for the commands that error messages suggest.

An error class that also derives from a built-in exception lists TRex's base class last, as in
``(ValueError, BaseTrexError)``, so that it is still constructed and printed like the built-in
exception.
"""


class BaseTrexError(Exception):
    """The base of every error class of TRex that a program can get: from a client, a listener, a
    voter, a service or a test. :class:`TrexError` is only the branch for requests to the cluster.

    A wrong argument may still raise a plain ``ValueError`` or ``TypeError``, and the operating
    system an ``OSError``."""


def quoted(word: str) -> str:
    """``word``, quoted for a shell if necessary, as one argument of a command that a message
    advises.
    """
    if word.isascii() and all(each.isalnum() or each in "/._-" for each in word):
        return word
    return "'" + word.replace("'", "'\\''") + "'"
