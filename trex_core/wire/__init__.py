"""Wire formats: message types, frames, encryption and signatures.

Start with ``messages``. ``frames`` puts a header on each message, and ``crypto`` encrypts datagrams
and signs tips.
"""
