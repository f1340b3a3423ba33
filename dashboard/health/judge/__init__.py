"""The pure rules of health, by subject. Start with ``rules``, which lists them."""
