"""The listener's DuckDB file: its schema, and what writes it."""
