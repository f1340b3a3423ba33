"""The parts of the voter's main loop. Each holds the state of one job; ``voter.py`` orders them."""
