"""What a listener reports about the nodes of stores."""
