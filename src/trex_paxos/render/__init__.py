"""``trex render``: generates a file from a template, and updates it as members and keys change.

Start reading at ``renderer``. ``sources`` follows the cluster, ``template`` produces the text,
``members`` keeps members' unsafe text out of it, and ``target`` replaces the file. The agent uses
this package through ``kept_file``.
"""
