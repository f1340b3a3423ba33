"""Moving from a running etcd: reading etcd, comparing with the cluster, writing the difference.

Start reading at ``cli.move``, which calls the steps in order: ``reading`` (through the client in
``source``), ``identity`` and ``target`` for the cluster's side, ``difference``, and ``writing``.
``roles`` converts etcd's users.
"""
