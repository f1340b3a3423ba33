"""``trex dev``: a cluster on this machine for development, in one command.

Start reading at ``run``. ``folder`` manages the cluster's folder.
"""
