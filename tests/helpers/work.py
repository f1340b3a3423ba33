"""What code costs, counted in lines of Python: unlike time, that is the same on every machine."""

from __future__ import annotations

import sys


class Work:
    """``with Work() as work``: ``work.lines`` is how many lines this thread has run in the block,
    in the functions that were called or resumed there. What C does is not counted."""

    lines = 0

    def __enter__(self):
        self._before = sys.gettrace()
        sys.settrace(self._count)
        return self

    def __exit__(self, *_):
        sys.settrace(self._before)

    def _count(self, _frame, event, _argument):
        self.lines += event == "line"
        return self._count
