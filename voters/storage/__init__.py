"""The files of a voter: its journal and its snapshots."""
