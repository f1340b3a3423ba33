"""Reading a user's class: the marks, methods, settings, listed packages and initial state.

Start with ``marks``, which has the decorators, and ``service``, which reads the whole class.
"""
