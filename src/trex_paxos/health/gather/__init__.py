"""Collects the facts that the health rules need. All of their network and disk access is here."""
