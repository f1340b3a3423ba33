"""Mutants of the files in ``src/trex_paxos/client/watch/``."""

from tests.mutants.tree import one

ADDRESSES = "src/trex_paxos/client/watch/addresses.py"
FOLLOWER = "src/trex_paxos/client/watch/follower.py"
POSITION = "src/trex_paxos/client/watch/position.py"
FOLLOWING = "client/watch/test_following.py"
TRUST = "client/watch/test_trust.py"

MUTANTS = (
    one(
        "via-believes-any-holder",
        "only a certificate with the stream is good at any address",
        ADDRESSES,
        "            if grant is not None and grant.has_stream:\n",
        "            if grant is not None:\n",
        f"{TRUST}::test_certificates_of_the_cluster",
    ),
    one(
        "via-believes-a-reader-with-a-host",
        "a reader is no endpoint, whatever host it names",
        ADDRESSES,
        '    return grant is None or grant.role == "writer"\n',
        "    return True\n",
        f"{TRUST}::test_certificates_of_the_cluster",
    ),
    one(
        "via-takes-a-name-for-a-host",
        "the name of a holder is no host name",
        ADDRESSES,
        "    context.hostname_checks_common_name = False",
        "    context.hostname_checks_common_name = True",
        f"{TRUST}::test_certificates_of_the_cluster",
    ),
    one(
        "via-checks-no-host",
        "an operator's certificate is good for its hosts only",
        ADDRESSES,
        "    context.load_default_certs()\n",
        "    context.load_default_certs()\n    context.check_hostname = False\n",
        f"{TRUST}::test_an_operators_certificate_is_good_for_its_host",
    ),
    one(
        "via-is-silent-outside-its-limit",
        "a prefix that the certificate may not read is refused",
        FOLLOWER,
        "        self._check_reach(address)\n        async",
        "        async",
        f"{TRUST}::test_a_prefix_outside_the_limit_is_refused_instead_of_staying_silent",
    ),
    one(
        "via-moves-to-older-data",
        "a watch leaves a listener that is cut off only for newer data",
        FOLLOWER,
        "default=own)) > own:",
        "default=own)).slot:",
        "client/watch/test_cut_off.py::test_it_stays_while_no_address_has_newer_data[http]",
    ),
    one(
        "via-repeats-a-slot",
        "no slot comes twice",
        POSITION,
        "        if news.slot <= self.slot:\n",
        "        if news.slot < self.slot:\n",
        f"{FOLLOWING}::test_a_port_that_is_behind_repeats_nothing",
    ),
    one(
        "via-forgets-deletions",
        "a reset has the exact difference",
        POSITION,
        "        return Reset(before, whole.slot, _difference(rows, whole.rows))\n",
        "        return Reset(before, whole.slot, _difference({}, whole.rows))\n",
        f"{FOLLOWING}::test_a_listener_without_the_history_gives_the_exact_difference",
        dies_of="AttributeError",
    ),
)
