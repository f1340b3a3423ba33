"""``trex agent``: one process that holds a machine's members, keeps its files, and answers reads.

Start reading at ``life.py``. ``settings.py`` has the keys of the agent's file.

A reload keeps the process, and replaces its code by ``exec``. The *previous program* and the *next
program* are the agent before and after that.
"""
