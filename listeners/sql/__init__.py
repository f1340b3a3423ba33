"""Users' SELECT queries on the store, with limits on time and memory, and their socket."""
