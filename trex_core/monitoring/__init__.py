"""What a node reports of itself: readiness and metrics, as values."""
