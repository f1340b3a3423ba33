"""A label for a node in a test that keeps no data."""


def in_memory_label():
    """The arguments ``load_label`` and ``save_label`` of ``open_node``."""
    saved = [""]

    async def load_label():
        return saved[0]

    async def save_label(text):
        saved[0] = text

    return {"load_label": load_label, "save_label": save_label}
