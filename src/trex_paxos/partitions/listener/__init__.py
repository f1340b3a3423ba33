"""Groups of workers in a listener's SQL and metrics."""
