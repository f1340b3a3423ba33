"""The files of a voter: the journal and the snapshots.

Start with ``segments``, which has the journal's format and the rules of recovery, and then
``journal``, which writes the files.
"""
