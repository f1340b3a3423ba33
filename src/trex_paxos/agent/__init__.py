"""``trex agent``: one process that registers a machine's servers as members, renders its
configuration files, and answers lookups.

Start reading at ``life.py``. ``settings.py`` defines the keys of the agent's configuration file.

A reload keeps the process but replaces its code with ``exec``. In this package, the *previous
program* is the agent before a reload, and the *next program* is the agent after it.
"""
