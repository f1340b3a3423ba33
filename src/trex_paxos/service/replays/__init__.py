"""Running logged calls again: whether their code has changed, and a state that is kept as calls."""
