"""Work that may take longer than a heartbeat, and is therefore spread over several turns."""
