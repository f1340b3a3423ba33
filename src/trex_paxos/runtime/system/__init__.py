"""Files, and the calls that differ between operating systems."""
