"""The child processes of a listener: how they are started, and how they live and end."""
