"""What a leader does for members beside running their controller: rights, and its log."""
