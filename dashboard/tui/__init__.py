"""``trex-dash``: the Textual application and the feed of events behind it."""
