"""The bytes of the endpoint: messages, gRPC, the JSON gateway, and the port that serves both.

Start with ``port``, and then ``calls``, which both transports share."""
