"""How voters find another generation of their cluster, and how the tools report a second one."""

from tests.mutants.tree import one

_SEARCH = "trex_core/generations.py"
_CORE = "core/test_generations.py::test_"
_HEALTH = "health/test_two_clusters.py::test_"
_SITES = "e2e/recovery/test_generations.py::test_the_old_site_is_reported_and_left_alone"

MUTANTS = (
    one(
        "generations-only-silent-voters-are-asked",
        "IP4: an old majority that hears the recovered voter still asks it",
        _SEARCH,
        "if (is_next or is_due) and",
        "if is_next and",
        "simulation/test_old_disks.py::test_an_old_majority_at_addresses_with_seats_follows_the_recovery[3]",
    ),
    one(
        "generations-are-asked-only-at-the-start",
        "IP4: a voter asks every named address periodically",
        _SEARCH,
        "dict.fromkeys(self._named, NAMED_S)",
        "dict.fromkeys(self._named, math.inf)",
        _CORE + "named_addresses_are_asked_every_15_seconds_and_former_ones_every_5",
    ),
    one(
        "generations-new-leader-does-not-ask",
        "IP4: a voter asks every address when it becomes the leader",
        _SEARCH,
        "self._looked_s.clear()",
        "pass",
        _CORE + "a_new_leader_asks_everybody",
    ),
    one(
        "generations-silent-voters-wait-their-period",
        "IP4: each second, a voter asks one silent voter",
        _SEARCH,
        "if (is_next or is_due) and",
        "if is_due and",
        _CORE + "the_silent_voters_are_asked_in_turn_unless_a_catch_up_does_that",
    ),
    one(
        "generations-rival-is-dropped-after-30-days",
        "IP4: a second cluster is watched for as long as it answers",
        _SEARCH,
        "self._rival_s[at] = now_s",
        "pass",
        _CORE + "after_30_days_a_former_address_is_asked_only_while_a_second_cluster_answers",
    ),
    one(
        "generations-former-address-is-followed",
        "IP4: a practice at a former address changes nothing",
        _SEARCH,
        "if at not in self._named:",
        "if False:",
        _CORE + "nothing_is_followed_at_a_former_address",
    ),
    one(
        "generations-invitation-reaches-a-working-cluster",
        "IP10: a voter with a leader copies no dormant recovery",
        _SEARCH,
        "is_silent and not works and",
        "is_silent and",
        _CORE + "a_cluster_with_a_leader_takes_no_invitation",
    ),
    one(
        "generations-dormant-archive-seems-established",
        "IP10: an archive says that its voter is dormant",
        "voters/archive/server.py",
        "is_dormant=self._only is not None",
        "is_dormant=False",
        "voters/archive/test_dormant.py::test_the_archive_of_a_dormant_voter_says_so",
    ),
    one(
        "generations-old-minority-is-a-rival",
        "IP4: only a lower generation with a majority is reported",
        _SEARCH,
        " and has_majority",
        "",
        _CORE + "only_a_lower_generation_with_a_majority_is_a_rival",
    ),
    one(
        "generations-catch-up-goes-to-the-old-disk",
        "IP4: a voter follows a recovery at the address where it has found it",
        "voters/net/catchup.py",
        "[preferred] if preferred else self._seats.where(voter)",
        "self._seats.where(voter)",
        "voters/net/test_preferred_address.py::test_the_next_request_goes_there_although_an_old_disk_answers_at_the_first_address",
    ),
    one(
        "generations-former-voters-are-not-recorded",
        "IP4: a recovery records the old voters' addresses",
        "trex_core/recovery.py",
        "former_text(state, map(eras_in, sources.seeds))",
        "former_text(state, ())",
        _CORE + "each_recovery_adds_the_addresses_of_its_sources",
    ),
    one(
        "generations-former-voters-are-not-asked",
        "IP4: a voter asks the addresses from before a recovery",
        "voters/server/recoveries.py",
        "former_voters(machine.state) if machine else []",
        "[]",
        _SITES,
    ),
    one(
        "generations-recovery-wakes-beside-a-rival",
        "IP7: an add is refused if the dormant voter finds a working cluster",
        "trex_core/dormancy.py",
        "rivals := _unasked_rivals(recovered, found)",
        'rivals := ""',
        _CORE + "a_recovery_is_not_put_to_use_beside_a_cluster_that_only_its_voter_finds",
    ),
    one(
        "generations-dormant-voter-fails-the-status",
        "a dormant voter beside a working cluster is no second cluster",
        "src/trex_paxos/health/judge/recovery.py",
        "if each.eras and not dormancy_of(each)]",
        "]",
        _HEALTH + "an_old_minority_or_a_dormant_voter_is_no_second_cluster",
    ),
    one(
        "generations-status-exits-as-usual",
        "`trex status` exits with 3 for two clusters",
        "src/trex_paxos/cli/commands/cluster.py",
        "for each in two_clusters(evidence):",
        "for each in ():",
        _SITES,
    ),
    one(
        "generations-repair-sees-an-outage",
        "the repair commands stop for two clusters",
        "deploy/install/repair/trex.py",
        "if are_two and not (allows_two_clusters and ran.stdout):",
        "if False:",
        "deploy/test_two_clusters.py::test_a_command_stops_even_if_it_is_overruled",
    ),
)
