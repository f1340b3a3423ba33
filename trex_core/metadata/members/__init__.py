"""Members that are ordinary servers: their health, their grace time, and which of them serve.

The state machine knows none of this. Holders, operators and the leader write plain attributes of
the member (``marks``), so listeners of 0.5.0 follow unchanged.
"""
