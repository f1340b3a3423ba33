"""The version of TRex, used by the distribution and reported by every process."""

VERSION = "0.13.0"
