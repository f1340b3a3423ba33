"""What goes with a call: its arguments, outcome and counts, the watch on it, and its replay."""
