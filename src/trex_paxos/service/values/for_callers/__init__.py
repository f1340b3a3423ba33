"""Results for callers that do not have the class."""
