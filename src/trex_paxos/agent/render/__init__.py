"""``trex render``: generates a file from a template, and updates it as members and keys change.

Start reading at ``renderer``. ``sources`` supplies the cluster's state, ``template`` produces the
text, ``members`` keeps a member from injecting text into it, and ``target`` replaces the file. The
agent uses this package through ``kept_file``.
"""
