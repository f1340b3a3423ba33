"""Is the cluster healthy, and what is to be done? Shared by status, doctor and dashboard."""
