"""Groups of workers in the dashboard."""
