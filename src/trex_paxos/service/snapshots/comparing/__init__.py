"""What replicas need to compare states whose bytes may differ although the states are equal."""
