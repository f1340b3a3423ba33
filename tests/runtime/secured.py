"""Clients and TLS settings for tests of who may call a port."""

from __future__ import annotations

import ssl

from tests.helpers.credentials import papers
from tests.voters.archive.scenes import CONFIG
from trex_paxos.runtime.http.binding import Callers, Site, proofs
from trex_paxos.runtime.output.logs import event_of, fields_of

OLD = ssl.TLSVersion.TLSv1_2


class Elsewhere:
    """A socket that other machines reach."""

    family = None

    def getsockname(self):
        return "192.0.2.1", 1


def tls_of(shown="", client_ca=""):
    site = Site(certificate=str(shown), callers=Callers(str(client_ca)))
    return proofs(site, Elsewhere(), CONFIG, papers(CONFIG, "listener").folder)[1]


def client(shows=None, version=ssl.TLSVersion.TLSv1_3):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.maximum_version = version
    if shows:
        context.load_cert_chain(shows)
    return context


def logged(caplog, event="port.caller.refused"):
    return [fields_of(each) for each in caplog.records if event_of(each) == event]
