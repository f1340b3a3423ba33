"""Administrative operations that the leader carries out: handing over leadership, changing the
voters, and raising the feature level."""
