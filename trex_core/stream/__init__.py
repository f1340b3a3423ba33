"""The stream that carries committed slots from voters to listeners, without sockets.

Start with ``learner``, which orders the slots and requests missing slots. ``proof`` checks slots
against signed tips, ``repair_cache`` answers repair requests, and ``roster`` tracks the listeners.
"""
