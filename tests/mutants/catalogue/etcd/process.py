"""Mutants of the etcd endpoint's access control, certificates and readiness."""

from tests.mutants.tree import one

GUARD = "add_ons/etcd/guard.py"
RULE = "src/trex_paxos/runtime/http/guard.py"
GOOD = "add_ons/etcd/test_guard.py::test_a_certificate_counts_only_while_it_is_known_to_be_good"
PAGES = "add_ons/etcd/test_guard.py::test_web_pages_are_refused_and_any_authority_of_grpc_is_not"

MUTANTS = (
    one(
        "etcd-guard-admits-revoked",
        "an endpoint refuses a revoked certificate",
        GUARD,
        "replica.access.revoked() if",
        "frozenset() if",
        "add_ons/etcd/test_guard.py::test_a_revoked_certificate_is_refused",
    ),
    one(
        "etcd-guard-lets-revoked-read-on",
        "a stream has nothing that was written after its certificate was revoked",
        "add_ons/etcd/wire/calls.py",
        "if self.method.streaming and (error :=",
        "if False and (error :=",
        "add_ons/etcd/wire/test_grpc.py::test_a_stream_gets_nothing_that_is_newer_than_its_revocation",
    ),
    one(
        "etcd-guard-admits-expired",
        "a certificate that expires is refused on an open connection too",
        RULE,
        "time.time() >= holder.not_after_s",
        "False",
        GOOD,
    ),
    one(
        "etcd-guard-admits-before-it-knows",
        "an endpoint admits no certificate before it has the list of revoked ones",
        GUARD,
        " if replica.ready.is_set() else None",
        "",
        GOOD,
    ),
    one(
        "etcd-guard-admits-without-certificate",
        "a caller by TLS without a certificate is no local caller",
        GUARD,
        "        is_local,\n",
        "        True,\n",
        GOOD,
    ),
    one(
        "etcd-every-call-is-a-probe",
        "only probes need no credentials",
        GUARD,
        "if visitor.is_probe or",
        "if True or",
        "add_ons/etcd/test_guard.py::test_only_probes_need_no_certificate",
    ),
    one(
        "etcd-guard-admits-any-host",
        "a page whose name resolves to this machine is refused",
        GUARD,
        "None if visitor.is_grpc else visitor.host",
        "None",
        PAGES,
    ),
    one(
        "etcd-guard-admits-any-origin",
        "a page of another site is refused",
        GUARD,
        "            visitor.origin,\n",
        "            None,\n",
        PAGES,
    ),
    one(
        "etcd-renewal-changes-the-key",
        "a certificate for etcd is renewed as one",
        "src/trex_paxos/admin/authority.py",
        "        for_etcd = for_etcd or before is not None\n",
        "",
        "add_ons/etcd/test_guard.py::test_a_certificate_for_etcd_keeps_its_kind_of_key_and_its_hosts",
    ),
    one(
        "etcd-silent-endpoint-is-ready",
        "a listener whose endpoint has stopped reporting is not ready",
        "trex_core/monitoring/vitals.py",
        "vitals.etcd.state_at(vitals.at_s)",
        "vitals.etcd.state",
        "core/monitoring/test_vitals.py::test_a_listener_is_ready_only_while_its_etcd_endpoint_serves",
    ),
)
