"""Collecting evidence: all access to the network and to disks."""
