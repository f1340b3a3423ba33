"""The parts of a listener's replica. Each holds the state of one job; ``replica.py`` joins them."""
