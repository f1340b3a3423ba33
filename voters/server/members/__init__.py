"""The leader's extra duties for members: protecting their leases, and logging mass expiries."""
