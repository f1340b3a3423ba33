"""Administrative operations that the leader carries out: handing over leadership, changing the
voters, and raising the feature level. Start with ``administration``, which holds these three.

The package also has a voter's safeguards: ``divergence`` compares states between voters,
``replay_check`` compares results between runs, and ``revocations`` keeps revoked certificates.
"""
