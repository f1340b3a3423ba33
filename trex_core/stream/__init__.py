"""The stream of fixed slots, without sockets: order, proof, repair, and who listens."""
