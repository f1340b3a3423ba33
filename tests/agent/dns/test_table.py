"""The table [dns], and the commands that know of it."""

import pytest

from tests.helpers.command import Ran
from trex_paxos.agent.ignored import check_no_table_is_ignored
from trex_paxos.agent.reading import read_settings
from trex_paxos.core.cluster import ConfigError


def check(folder, text):
    (folder / "dns.toml").write_text(text)
    return Ran("agent", "check", "--fail-on-warning", str(folder))


def test_the_bare_table_is_enough(tmp_path):
    ran = check(tmp_path, "[dns]")
    assert ran.code == 0 and "dns: 127.0.0.1:8600\n  domains: trex.internal" in ran.out


def test_lists_take_variables_and_an_address_counts_once(tmp_path, monkeypatch):
    monkeypatch.setenv("IP", "0:0::1")
    assert "dns: [::1]:53\n" in check(tmp_path, '[dns]\nlisten = ["[${IP}]:53", "[::1]:53"]').out


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("dns = true", "dns: it must be a single table"),
        ("[DNS]", "Did you mean dns?"),
        ('dns.domain = "a"', "Did you mean domains?"),
        ('dns.store = "a"', "above the first table"),
        ('dns.listen = "127.0.0.1:53"', "a list of strings"),
        ("dns.listen = [53]", "a quoted string"),
        ("dns.listen = []", "listen: the list is empty"),
        ('dns.listen = ["127.0.0.1"]', "IP address with a port"),
        ('dns.listen = ["[::ffff:0.0.0.0]:53"]', "IP address with a port"),
        ('dns.listen = ["0.0.0.0:53"]', "wildcard"),
        ('dns.listen = ["[::]:53"]', "wildcard"),
        ('dns.listen = ["10.1.0.1:53"]', "Set `allow`"),
        ('dns.allow = ["10.1.0.1/16"]', "allow: 10.1.0.1/16 has host bits"),
        ("dns.domains = []", "domains: the list is empty"),
        ('dns.domains = [".consul"]', "not a valid domain"),
        ('dns.ttl = "500ms"', "whole number of seconds"),
        ("dns.ttl = -1", "not a valid duration"),
        ('dns.ttl = 3\nmembers.web.id = "a"', "not shorter than the linger time of members.web"),
        ('http = "localhost:8600"\n[dns]', "used by the `http` setting"),
    ],
)
def test_a_mistake_is_named(tmp_path, text, why):
    ran = check(tmp_path, text)
    assert ran.code == 1 and why in ran.err


def test_the_agent_for_proxies_refuses_it(tmp_path, monkeypatch):
    monkeypatch.setenv("TREX_PROXY_AGENT", "1")
    assert "dns: the proxy agent may only render files" in check(tmp_path, "[dns]").err


@pytest.mark.parametrize("name", ["dns.tml", "names.conf"])
def test_a_careful_reload_notices_a_misnamed_file(tmp_path, name):
    check(tmp_path, "# names\n[dns]")
    old = read_settings(tmp_path)
    (tmp_path / "dns.toml").rename(tmp_path / name)
    with pytest.raises(ConfigError, match="would remove dns"):
        check_no_table_is_ignored(tmp_path, old)


@pytest.mark.usefixtures("trex_cluster")
def test_a_new_ring_takes_the_label_of_another_only_with_force():
    def create(name, *options):
        return Ran("ring", "create", name, "--prefix", f"{name}/", *options)

    assert create("a.b").code == 0
    for name, meaning in [("A.b", "no ring"), ("a-b", "the ring a-b")]:
        ran = create(name)
        assert ran.code == 1 and f"the ring a.b, but would then refer to {meaning}" in ran.err
        assert f"{name}/" not in Ran("ring", "list").out
    assert create("a-b", "--force").code == 0
