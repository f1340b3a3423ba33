"""A service's state as JSON, and back. The format is in docs/services.md."""
