"""The commands that repair a cluster which was installed by docs/install.md.

They run on the operator's machine, where they call ``trex`` and reach the servers by ssh. They need
only the standard library, and use only what servers of version 0.13.0 offer. Every command keeps
these promises:

- It deletes no journal, store, backup or authority. What is in the way is renamed to ``old-DATE``.
- It refuses if there is a way that loses less, unless ``ANYWAY`` names the cluster and the reason.
- It does not trust the operator's directory, which may be a colleague's older copy. Each server
  checks that it belongs to this cluster, and that the keys it gets are not outdated.
- Repeating it after an interruption finishes the job. Each step is idempotent, and a *plan* in the
  cluster's directory records the steps that must not be repeated.
- It ends by listing what the operator must still do.

Start reading at ``voters.py``, ``restore.py`` or ``lost_majority.py``.
"""
