"""The parts of a listener's replica. Each module holds the state of one job.

Start reading at ``listeners/replica.py``, which joins the parts.
"""
