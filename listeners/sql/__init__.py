"""Running the SELECTs of users, within limits of time and memory."""
