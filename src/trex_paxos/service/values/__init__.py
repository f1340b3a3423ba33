"""The types of a service's values: how each is checked, written and built again."""
