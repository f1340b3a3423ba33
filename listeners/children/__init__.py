"""The child processes that serve a listener's HTTP API and etcd's API, and the ports they use.

Start reading at ``ports.py``. ``launcher.py`` and ``etcd_launcher.py`` start the children, and
``child.py`` has the code that both children run.
"""
