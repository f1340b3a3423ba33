"""The child processes of a listener, which serve HTTP and etcd's API: their ports, start and end.

Start reading at ``ports.py``. ``launcher.py`` and ``etcd_launcher.py`` start the children, and
``child.py`` has the code that both children run.
"""
