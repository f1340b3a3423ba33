"""How a replica calls the methods of a class."""
