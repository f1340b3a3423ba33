"""The output of the commands that report on health."""
