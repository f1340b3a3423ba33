"""The listener's DuckDB store: the file and schema, the writer, and the backfill of history.

Start reading at ``database.py``, which lists the store's guarantees. ``schema.py`` has the tables.
"""

from typing import TYPE_CHECKING

from trex_paxos.moved import moved_from

if not TYPE_CHECKING:  # else a type checker would accept any name as part of this module
    __getattr__ = moved_from(__name__)
