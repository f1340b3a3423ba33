"""A full pipe, as a log has whose reader has stalled."""

import os
from contextlib import contextmanager, suppress


class StalledPipe:
    """``end`` is for the process under test."""

    def __init__(self, reader, writer):
        self._reader, self._writer = reader, writer
        self.end = writer.fileno()
        os.set_blocking(self.end, False)
        with suppress(BlockingIOError):
            while True:
                os.write(self.end, b"\n" * 512)
        os.set_blocking(self.end, True)

    def lines(self):
        """Read again: each line of the processes, until all have ended."""
        self._writer.close()
        return (line for line in self._reader if line != "\n")


@contextmanager
def stalled_pipe():
    read_end, write_end = os.pipe()
    with os.fdopen(read_end) as reader, os.fdopen(write_end, "w") as writer:
        yield StalledPipe(reader, writer)
