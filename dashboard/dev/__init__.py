"""``trex dev``: a cluster on this machine for development, in one command."""
