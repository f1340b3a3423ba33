"""Groups of workers in a listener's metrics."""
