"""Holds a member that has a check or a grace time: `checks`, `decisions`, and the `holder`."""
