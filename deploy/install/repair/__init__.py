"""The commands that repair a cluster which was installed by docs/install.md.

They run on the operator's machine, where they call ``trex`` and reach the servers by ssh. Every
command keeps these promises:

- It deletes no journal, store or backup. What is in the way is renamed to ``old-DATE``.
- It does not trust the operator's directory, which may be a colleague's older copy. Each server
  checks that it belongs to this cluster, and newer keys are taken from the voters.
- Repeating it after an interruption finishes the job. A change of the voters or of the keys keeps
  a *plan* for that in the cluster's directory. A recovery needs none.
- It ends by listing what the operator must still do.

Start reading at ``voters.py`` or ``recovery.py``.
"""
