"""Mutants of the packages for JavaScript and Go."""

from tests.mutants.tree import one

SCENES = "sdk/test_scripted.py::test_"
LOSS = "a_loss_stops_the_work_and_the_lease_is_deleted_after_it[{}-%s]"
OWN = "a_get_has_the_clients_writes_and_all_before_its_locks[{}-%s]"
SOCKET = "on_a_socket_it_is_repeated_only_there_with_the_same_key[{}-%s]"


def in_both(name, rule, file, test, javascript, go):
    """The same defect in each language. The edits are pairs of an old and a new text."""
    files = {"node": f"sdk/javascript/{file}.mjs", "go": f"sdk/go/{file}.go"}
    return tuple(
        one(f"{language}_{name}", rule, files[language], *edit, SCENES + test.format(language))
        for language, edit in (("node", javascript), ("go", go))
    )


MUTANTS = (
    *in_both(
        "lock_takes_another_token",
        "a renewal with another token means that the lock was lost",
        "lock",
        LOSS % "another-token",
        (" && next.body.token === token", ""),
        (" || next.Token != h.Token", ""),
    ),
    *in_both(
        "lock_outlasts_its_grant",
        "a holder stops when its last grant runs out, even if a request is still open",
        "lock",
        LOSS % "silence",
        ("if (leftMs(reply) <= 0) lose();", ""),
        ("return g.valid() - since(g.sent)", "return g.valid()"),
    ),
    *in_both(
        "lock_takes_a_late_grant",
        "the work begins only with enough time left to renew",
        "lock",
        LOSS % "late-grant-and-ended-lease",
        ("bodyOf(reply).valid_ms / 2 < leftMs(reply)", "bodyOf(reply)"),
        ("case err != nil || g.left() > g.valid()/2:", "default:"),
    ),
    *in_both(
        "repeats_a_write_over_tcp",
        "a balancer would send the repetition to a listener that does not know the write",
        "write",
        "over_tcp_a_write_that_may_be_applied_is_not_repeated[{}]",
        ("listener.socketPath && isWorthRepeating", "isWorthRepeating"),
        ("l.isUnix && r.isWorthRepeating", "r.isWorthRepeating"),
    ),
    *in_both(
        "repeats_a_write_elsewhere",
        "only the agent that got a write knows its Idempotency-Key",
        "write",
        SOCKET % "learned",
        ("pending ?? transport.current", "transport.current"),
        ("if l == nil {", "if true {"),
    ),
    *in_both(
        "denies_an_earlier_attempt",
        "a rejected repetition does not show that the write was not applied",
        "write",
        SOCKET % "rights-changed",
        ("if (pending && reply.status", "if (false && reply.status"),
        ("if pending != nil && r.status", "if false && r.status"),
    ),
    *in_both(
        "hides_a_rewritten_path",
        "a request repeats its name, so that a proxy cannot give a lock two names",
        "transport",
        "a_holder_renews_through_faults_without_following_retry_after[{}]",
        ('"x-trex-name"', '"x-name"'),
        ('"X-TRex-Name"', '"X-Name"'),
    ),
    one(
        "go_lets_its_library_repeat_a_write",
        "net/http would hide that the first attempt may have been applied",
        "sdk/go/write.go",
        '{"idempotency-key"',
        '{"Idempotency-Key"',
        SCENES + SOCKET.format("go") % "rights-changed",
    ),
    one(
        "node_check_passes_unless_false",
        "only true, undefined and an ok response pass a check",
        "sdk/javascript/register.mjs",
        "result === true || result === undefined || result?.ok === true",
        "result !== false",
        "sdk/test_javascript.py::test_only_true_undefined_and_an_ok_response_pass_a_check",
    ),
    one(
        "node_shares_the_programs_sockets",
        "a socket that Node's global agent hands over would hide that a write was sent",
        "sdk/javascript/transport.mjs",
        "agent: isTls ? TLS_AGENT : AGENT,",
        "",
        "sdk/test_javascript.py::test_a_limit_on_nodes_own_sockets_does_not_repeat_a_write",
    ),
    one(
        "node_drops_an_undefined_condition",
        "a compare-and-set of a missing key must not become a plain write",
        "sdk/javascript/options.mjs",
        " || RULES[name].isCondition",
        "",
        "sdk/test_javascript.py::test_a_bad_argument_throws",
    ),
    *in_both(
        "forgets_its_write",
        "a read at a lagging listener must not miss the client's own write",
        "write",
        OWN % "write",
        ("transport.remember(slotOf(reply));", ";"),
        ("c.remember(r.slot())", ""),
    ),
    *in_both(
        "forgets_its_token",
        "a read under a lock must not miss the writes of earlier holders",
        "lock",
        OWN % "lock",
        ("transport.remember(reply.body.token);", ""),
        ("c.remember(first.Token)", ""),
    ),
    *in_both(
        "hides_a_loss_behind_the_works_error",
        "a lost lock always ends with the code lost",
        "lock",
        "a_loss_outranks_the_works_error_which_is_its_cause[{}-lost]",
        ("if (held() || cause === over.signal.reason) throw", "throw"),
        ("return &lostDuring{lost, err}", "return err"),
    ),
    *in_both(
        "queues_every_waiter",
        "too many waiters in the cluster's queue would crowd out the renewals of holders",
        "lines",
        "sixteen_calls_are_queued_and_the_others_wait_in_order_without_a_lease[{}]",
        ("QUEUED_MAX = 16", "QUEUED_MAX = 1000"),
        ("queuedMax = 16", "queuedMax = 1000"),
    ),
    *in_both(
        "writes_without_its_lease",
        "the cluster checks a write's lock, because a paused holder cannot",
        "trex",
        "a_write_under_a_lock_compares_its_lease_and_tells_of_a_loss[{}]",
        ("body.compare.push({ lease: ifHeld.lease });", ""),
        ("compare = append(compare, lease)", ""),
    ),
    *in_both(
        "writes_under_a_lost_lock",
        "a lock that is known to be lost writes nothing, even if its lease still exists",
        "trex",
        "a_write_under_a_lock_compares_its_lease_and_tells_of_a_loss[{}]",
        ("if (ifHeld && !ifHeld.held()) throw lost();", ""),
        ("if !o.IfHeld.Valid() {", "if false {"),
    ),
)
