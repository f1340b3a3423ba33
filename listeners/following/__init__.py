"""The helpers of a listener's *replica*, which is the object that receives slots and applies them
to the listener's copy of the state. Each module handles one task, and keeps the data for it.

Start reading at ``listeners/replica.py``, which uses these helpers.
"""
