"""Wire formats: message types, frames, encryption and signatures."""
