"""Reading the arguments of a request, in the loop of a voter or beside it."""
