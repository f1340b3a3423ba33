"""The lines of the list that today's code breaks on purpose.

Each line has a phrase from its step under "What you must do" in the changelog. Add a line only
where users gain by the break, and never just to make a test pass.
"""

BREAKS: dict[str, str] = {}
