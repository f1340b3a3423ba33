"""``trex render``: keeps a file up to date with members and keys.

Start with ``renderer``. ``sources`` follows the cluster, ``template`` makes the text, ``members``
keeps a member's unsafe text out of it, and ``target`` replaces the file. The agent enters at
``kept_file``."""
