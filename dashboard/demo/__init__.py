"""``trex demo``: a local cluster under load, with processes killed."""
