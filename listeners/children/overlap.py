"""Warns when a listener's ``--client-ca`` option may give callers more permissions than intended.

A *trust rule* (``trex cert trust``) accepts the certificates of an external certificate authority
(CA), and can limit their permissions. ``--client-ca`` is a second way to accept certificates.
Unless the listener also has ``--users``, a caller who is accepted in this second way gets all the
permissions of the listener's write credentials. So if a rule and ``--client-ca`` both cover a
certificate, the rule's limits have no effect on this listener.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path

from cryptography import x509

from trex_paxos.core.access.chains import UNREADABLE
from trex_paxos.core.access.outside import NO_RULES, OutsideRules
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.stream.listener_faults import OVERRIDE_ADVICE, OVERRIDE_WORDS
from trex_paxos.listeners.following.logs import log
from trex_paxos.runtime.aio.disk_calls import ask_disk
from trex_paxos.runtime.http.authorities import read_bundle
from trex_paxos.runtime.http.current import stamp_of


def may_overlap(of_option: Iterable[bytes], of_rule: Iterable[bytes]) -> bool:
    """True if the authorities ``of_option`` may admit holders of those ``of_rule``. All are DER."""
    in_option, above_option = _names(of_option)
    in_rule, above_rule = _names(of_rule)
    if in_option & (in_rule | above_rule):
        return True
    # An intermediate whose issuer is missing may be any number of levels below the rule's.
    return bool(above_option - above_rule)


def _names(bundle: Iterable[bytes]) -> tuple[set[x509.Name], set[x509.Name]]:
    """The subjects in ``bundle``, and the issuers that are not among them."""
    subjects, issuers = set(), set()
    for der in bundle:
        with suppress(*UNREADABLE):
            certificate = x509.load_der_x509_certificate(der)
            subjects.add(certificate.subject)
            issuers.add(certificate.issuer)
    return subjects, issuers - subjects


class Overlap:
    """Compares the file ``client_ca`` with the ``rules``, after each change of either."""

    def __init__(self, client_ca: Path, rules: Callable[[], OutsideRules | None]) -> None:
        self._file = client_ca
        self._rules = rules
        self._sources: tuple[object, ...] = ()
        self._overridden: set[str] = set()

    def check(self) -> bool:
        """True if a rule may be overridden. Logs each such rule once."""
        rules = self._rules() or NO_RULES
        if (sources := (stamp_of(self._file), rules)) != self._sources:
            with suppress(ConfigError):  # the port logs the error
                self._compare(ask_disk(self._file, partial(read_bundle, self._file)), rules)
                self._sources = sources
        return bool(self._overridden)

    def _compare(self, bundle: frozenset[bytes], rules: OutsideRules) -> None:
        found = {
            name for name, rule in rules.rules.items() if may_overlap(bundle, rule.authorities)
        }
        why = f"this listener {OVERRIDE_WORDS}"
        for name in sorted(found - self._overridden):
            log(
                logging.WARNING,
                "listener.rule.overridden",
                rule=name,
                why=why,
                advice=OVERRIDE_ADVICE,
            )
        self._overridden = found
