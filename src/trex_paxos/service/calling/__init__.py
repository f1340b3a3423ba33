"""How a replica calls the methods of a class, and what a caller without the class gets to see."""
