"""The client of any state machine: finding the leader, retries, exactly-once sessions."""
