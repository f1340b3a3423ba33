"""Configuration keys and transactions in files: reading, comparing, applying."""
