"""The verifier of a snapshot: is a restored instance the same as the live one?

The verifier imports nothing of the code that writes and reads states, so that one mistake is not
made twice. Start with ``record``, which records one instance and compares the other.
"""
