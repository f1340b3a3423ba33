"""A service's state as bytes: captured in one of two forms, verified by a trial, and restored."""
