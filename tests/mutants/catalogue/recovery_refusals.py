"""Whom a recovery asks, whose consent it needs, and what it reports."""

from tests.mutants.tree import one

_DORMANCY = "trex_core/dormancy.py"
_IN_PLACE = "voters/recovery/in_place.py"
_WAKING = "src/trex_paxos/client/waking.py"
_TEST = "voters/recovery/test_refusals.py::test_"
_SCENE = "simulation/test_abandoned_recovery.py::test_an_abandoned_recovery_discards_nothing"
_REVOKED = _TEST + "the_list_of_revocations_may_be_missing_only_if_nothing_was_revoked"

MUTANTS = (
    one(
        "recovery-asks-only-the-cluster-file",
        "IP7: a recovery asks the addresses that its data names",
        _IN_PLACE,
        "also_try(driver, lambda: named)",
        "pass",
        _TEST + "a_recovery_asks_the_addresses_that_its_data_names",
    ),
    one(
        "recovery-hides-a-moved-voters-disk",
        "a recovery warns of a silent disk whose voter has a new address",
        _IN_PLACE,
        "if (seat.host, seat.client_port) not in places}",
        "if False}",
        _TEST + "a_recovery_asks_the_addresses_that_its_data_names",
    ),
    one(
        "recovery-repeated-forgets-the-old-addresses",
        "IP7: a repeated recovery asks the voters from before the first",
        _IN_PLACE,
        "sources.seeds), *before])",
        "sources.seeds)])",
        _TEST + "a_repeated_recovery_asks_the_voters_from_before_the_first",
    ),
    one(
        "go-back-needs-no-consent",
        "IP7: a recovery that goes back is put to use only by an admin who says so",
        _DORMANCY,
        "if goes_back(dormancy_of(recovered)) and not go_back:",
        "if False:",
        _SCENE,
    ),
    one(
        "go-back-stops-a-working-cluster",
        "IP7: the consent to go back waives no other check",
        _DORMANCY,
        "if why := why_alive(found):",
        "if not go_back and (why := why_alive(found)):",
        _SCENE,
    ),
    one(
        "go-back-is-assumed-by-the-client",
        "IP7: the client passes on only the caller's consent to go back",
        _WAKING,
        "only_adds=only_adds, go_back=go_back",
        "only_adds=only_adds, go_back=True",
        _TEST + "going_back_needs_the_consent_of_whoever_adds_the_voters",
    ),
    one(
        "recovery-in-use-is-reported-as-refused",
        "an add that has succeeded is not refused afterwards",
        _WAKING,
        "if asked_slot and any(",
        "if False and any(",
        _TEST + "a_rival_that_appears_after_the_change_does_not_fail_it",
    ),
    one(
        "revoked-file-may-be-mistyped",
        "IP9: only the authority's own list may be missing",
        _IN_PLACE,
        "path.name == REVOKED_FILE and not matching",
        "not matching",
        _REVOKED,
    ),
    one(
        "revoked-file-may-be-lost",
        "IP9: the list may be missing only if nothing was revoked",
        _IN_PLACE,
        '"revoked*"',
        "REVOKED_FILE",
        _REVOKED,
    ),
)
