"""The steps that run on a server, as root. ``ssh.py`` sends the text of these modules there.

They must work where TRex is missing or broken, so they import only the standard library and each
other, always as ``from repair.on_server.MODULE import NAME``. Every step is idempotent.

``entry.py`` lists the steps, and keeps them off the machines of other clusters.
"""
