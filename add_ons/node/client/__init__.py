"""What an operator asks of the nodes of a store, through ``client.plans``."""
