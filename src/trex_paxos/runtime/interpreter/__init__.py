"""Help with Python itself: the garbage collector, the GIL, exceptions and fingerprints of code."""
