"""The health rule that detects a voter whose signing key is not the one in the log."""

from __future__ import annotations

from collections.abc import Iterator

from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.finding import Finding


def how_to_record_key(voter: int, address: str, *, is_alone: bool) -> str:
    """The steps that put a voter's new signing key into the log, once the voter runs with it.
    ``is_alone`` is True for a cluster's only voter, which cannot be removed."""
    first = "add a second voter (see docs/operations.md), " if is_alone else ""
    return (
        f"leave it running with its disk, {first}and run `trex voters remove {voter}` and then "
        f"`trex voters add {address}`. Finally, copy every listener's updated directory from "
        "`credentials` to its machine (see docs/security.md)."
    )


def unrecorded(evidence: Evidence) -> Iterator[Finding]:
    """Warn of each voter whose signing key differs from the one in the log."""
    addresses = {each.voter: each.address for each in evidence.replies}
    for voter in evidence.known_causes.with_unrecorded_key():
        steps = how_to_record_key(voter, addresses[voter], is_alone=len(addresses) == 1)
        yield Finding(
            "voters", "warn", f"voter {voter}",
            "uses a signing key that is not in the log, so listeners reject its signatures and "
            "still trust the key in the log",
            "If this voter has outdated credentials, copy its current ones and restart it. If it "
            f"was given a new key, {steps}",
            Code.SIGNING_KEY, "signing key not in the log",
        )  # fmt: skip
