"""The stream of fixed slots, without sockets: ordering, proof, repair, and the roster of
listeners."""
