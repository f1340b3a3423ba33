"""The forms in which a service's state is written, and the trial that each snapshot must pass."""
