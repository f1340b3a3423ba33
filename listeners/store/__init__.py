"""The listener's DuckDB store: the file and schema, the writer, and the backfill of history.

Start reading at ``database.py``, which lists the store's guarantees. ``schema.py`` has the tables.
"""
