"""The conditions that a transaction (``client.txn``) can test.

A condition holds if all of the arguments that you pass to it match.
"""

from trex_paxos.client.when import config, configs, lease, member, members

__all__ = ["config", "configs", "lease", "member", "members"]
