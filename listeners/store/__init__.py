"""The listener's DuckDB store: its file and schema, the writer, and the backfill of history."""
