"""What is sent and stored, and its bytes: messages, frames, encryption and signatures."""
