"""What a template sees, and what a member cannot do to the text."""

from __future__ import annotations

import json
import re

import pytest
from jinja2.filters import FILTERS

from tests.helpers.command import ROOT
from trex_paxos.agent.render import members as members_module
from trex_paxos.agent.render.options import RenderError
from trex_paxos.agent.render.template import Facts, FileTemplate
from trex_paxos.core.metadata.commands import Change, Member, entry_of
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.metadata.rings.specs import RingSpec, RingSpecs


def member(name="web/1", address="10.0.0.1:80", zone="a", state="up", attributes=None):
    attributes = {"role": "main"} if attributes is None else attributes
    return Member(name, address, zone, 1, state, attributes, None, 0, 1, 1)


def facts(*members, **config):
    entries = {key: entry_of(key, value, 1) for key, value in config.items()}
    rings = RingSpecs([RingSpec("web", "web/")])
    return Facts(1, entries, {each.id: each for each in members}, rings)


def for_each(line, call="serving('web')", **options):
    return FileTemplate(f"{{% for m in {call} %}}{line}\n{{% endfor %}}", "t", **options)


@pytest.mark.parametrize(
    "line",
    [
        "{{ m.id }} {{ m.address }} {{ m.zone }} {{ m.attributes }}",
        "{{ (m.id ~ m.host + m['zone'] ~ m.attributes | dictsort) | safe | upper }}",
        "{% macro all(x) %}{{ x.values() | join }}{% endmacro %}{{ all(m) }}",
        "{{ '{0.id} {0[address]} {0.zone} {0.attributes!r}'.format(m) }}",
        "{{ '%s' % [m] }}",
        "{{ m | tojson }}",
        "{{ m | pprint }}",
    ],
)
def test_no_path_leads_to_text_that_is_no_word(line):
    template = for_each(line)
    alone = template.text(facts(member()))
    marks = "\n\r\t\0 ;{}#$\"'\\`,=<&|*%\x85\u2028é"
    for text in (*(f"a{mark}b" for mark in marks), "a\n", "x:"):
        bad = [
            member(f"web/{text}"),
            member("web/2", address=f"{text}:80"),
            member("web/3", address=f"[fd00::1%{text}]:80"),
            member("web/4", zone=text),
            member("web/5", attributes={"role": text}),
            member("web/6", attributes={text: "main"}),
        ]
        assert template.text(facts(member(), *bad)) == alone
        assert template.left_out.keys() == {each.id for each in bad}


@pytest.mark.parametrize("name", ["_member", "attributes._member", "get.__self__._member"])
def test_the_sandbox_hides_the_row(name):
    with pytest.raises(RenderError, match="unsafe"):
        for_each(f"{{{{ m.{name}.zone }}}}").text(facts(member()))


def test_text_that_is_not_read_does_no_harm():
    odd = member("web/a b", zone="a;", attributes={"note": "two words"})
    assert for_each("{{ m.address }}").text(facts(odd)) == b"10.0.0.1:80\n"


@pytest.mark.parametrize(
    "address", [None, "", "unix:80", "0.0.0.0:80", "[0::0]:80", "http://a:1", "a:0", "a:99999"]
)
def test_a_member_without_a_usable_address_is_left_out(address):
    template = for_each("{{ loop.length }} {{ m.address }}")
    assert template.text(facts(member(), member("web/2", address))) == b"1 10.0.0.1:80\n"


@pytest.mark.parametrize(
    "value",
    ["m.zone", "m.port + 1", "m.ip", "m.attributes.role.upper()", "m.attributes.get('role')"],
)
def test_a_missing_field_leaves_out_only_its_member(value):
    template, bare = for_each(f"{{{{ {value} }}}}"), member("web/2", "b", None, attributes={})
    try:
        assert template.text(facts(member(), bare)) == template.text(facts(member()))
    except RenderError as error:
        pytest.fail(f"one member freezes the file: {error}")


def test_a_missing_field_can_be_tested_or_have_a_default():
    bare = facts(member(address="fd00::1", zone=None, attributes={}))
    line = "{{ m.port or 80 }} {{ m.zone is none }} {{ m.attributes.role | default('x') }}"
    assert for_each(line).text(bare) == b"80 True x\n"
    shown = json.loads(for_each("{{ m | tojson }}").text(bare))
    assert (shown["address"], shown["ip"], shown["zone"]) == ("[fd00::1]", "fd00::1", None)


def test_serving_has_the_members_that_pick_routes_to():
    marks = with_marks({}, Marks(grace_ms=1, down="failing", error="HTTP status 500"))
    failing = [member(name, state="down", attributes=marks) for name in ("web/0", "web/2")]
    others = member(), member("web/9", state="draining"), member("db")
    template = for_each("{{ m.id }}{{ m.attributes | length }}")
    assert template.text(facts(*others, failing[0])) == b"web/11\n"
    assert template.text(facts(*others, *failing)) == b"web/00\nweb/11\nweb/20\n"
    assert for_each("{{ m.state }}", "members('web')").text(facts(*others)) == b"up\ndraining\n"
    assert for_each("{{ m.id }}", "members()").text(facts(*others)) == b"db\n"


@pytest.mark.parametrize("members", [[], [member(address=None)], [member(state="down")]])
def test_an_empty_list_must_be_allowed(members):
    source = "servers {{ serving('web') | join(attribute='address') }}"
    with pytest.raises(RenderError, match=r"serving\('web'\) is empty.*--allow-empty"):
        FileTemplate(source, "t").text(facts(*members))
    assert FileTemplate(source, "t", allow_empty=True).text(facts(*members)) == b"servers "
    with pytest.raises(RenderError, match="--allow-empty"):
        FileTemplate(source.replace("serving", "members"), "t").text(facts(member(address=None)))


@pytest.mark.parametrize(
    ("source", "why"),
    [
        ("\n{{ config['gone'] }}", "t, line 2: there is no key 'gone'"),
        ("{{ config.gone | tojson }}", "there is no key 'gone'"),
        ("{{ config.get('gone') }}", "there is no key 'gone'"),
        ("{{ keys('a/').b }}", "there is no key 'a/b'"),
        ("{{ var.site }}", "there is no variable 'site'"),
        ("{{ var.get('site') }}", "there is no variable 'site'"),
        ("{{ config.raw }}", "not text"),
        ("{{ serving('wbe') }}", "no ring named 'wbe'"),
        ("{{ serving('web')[0].adress }}", "adress"),
        ("\n\n{% for %}", "t, line 3"),
        ("{% include 'other' %}", "line 1"),
        ("\n", "the text is empty"),
    ],
)
def test_errors_say_what_and_where(source, why):
    with pytest.raises(RenderError, match=why):
        FileTemplate(source, "t").text(facts(member(), raw=b"\xff"))


def test_a_list_that_the_template_filters_to_nothing_is_empty():
    source = "servers {% for m in serving('web') if m.zone == 'a' %}{{ m.id }}{% endfor %}"
    assert FileTemplate(source, "t").text(facts(member())) == b"servers web/1"
    with pytest.raises(RenderError, match="--allow-empty"):
        FileTemplate(source, "t").text(facts(member(zone="b")))


def test_only_changes_of_what_was_read_matter():
    template = for_each("{{ config.a }} {{ config.get('b', 2) }}")
    assert template.text(facts(member(), a="x y")) == b"x y 2\n"
    changes = [Change("config", key, None, None) for key in ("a", "b", "c", "ring/web/prefix")]
    changes += [Change("member", key, None, None) for key in ("web/7", "db")]
    matter = [each.key for each in changes if template.depends_on(each)]
    assert matter == ["a", "b", "ring/web/prefix", "web/7"]
    listing = for_each("{{ m }}", "config")
    assert listing.text(facts(b="", a="")) == b"a\nb\n" and listing.depends_on(changes[2])


def down(why, *numbers):
    marks = with_marks({}, Marks(grace_ms=1, down=why))
    return [member(f"web/{number}", state="down", attributes=marks) for number in numbers]


@pytest.mark.parametrize("call", ["serving('web')", "members('web')"])
def test_a_list_stays_whole_while_silence_empties_its_ring(call):
    template, silent = for_each("{{ m.id }}", call), down("silent", 1, 2, 3)
    for left in (3, 2, 1):
        assert template.text(facts(*silent[:left])) == b"web/1\nweb/2\nweb/3\n"
    with pytest.raises(RenderError, match="is empty"):
        template.text(facts())


@pytest.mark.parametrize(
    ("silent", "then", "text"),
    [
        ((1, 2, 3), [member(), *down("silent", 2)], b"web/1\n"),
        ((1, 2, 3), down("failing", 1), b"web/1\n"),
        ((1, 2, 3), down("silent", 1) + down("stopped", 2), b"web/1\nweb/3\n"),
        ((1, 2, 3), [], b""),
        ((1, 2), down("silent", 1), b"web/1\n"),
    ],
)
def test_a_list_follows_all_but_the_removals_in_a_total_silence(silent, then, text):
    template = for_each("{{ m.id }}", allow_empty=True)
    template.text(facts(*down("silent", *silent)))
    assert template.text(facts(*then)) == text
    assert template.text(facts(*then)) == text


def test_the_keys_below_a_prefix_are_listed_and_followed():
    template = for_each("{{ m | join('=') }}", "keys('a/').items()")
    assert template.text(facts(**{"a/y/z": "2", "a/x": "1", "ab": "3"})) == b"x=1\ny/z=2\n"
    assert template.depends_on(Change("config", "a/new", None, None))
    assert not template.depends_on(Change("config", "ab", None, None))


def tagged(*tags):
    return facts(*(member(f"web/{at}", attributes={"tags": each}) for at, each in enumerate(tags)))


@pytest.mark.parametrize(
    "test",
    [
        "'a' in m.attributes.tags",
        "'tags' in m.attributes and m.attributes.tags == 'a, B'",
        "m.attributes.tags in ['a, B']",
        "m.attributes.tags is defined and m.attributes.tags.startswith('a,')",
        "'a' in m.attributes.get('tags', '').split(',')",
        "'b' in (m.attributes.tags | default('') | lower).split(',') | map('trim')",
    ],
)
def test_a_template_can_filter_by_any_text(test):
    template = for_each(
        "{{ m.id }}", f"serving('web') | sort(attribute='attributes.tags') if {test}"
    )
    assert template.text(tagged("a, B", "c,d", "e")) == b"web/0\n"
    assert not template.left_out


def test_only_the_parts_that_are_words_can_be_printed():
    template = for_each(
        "{{ m.attributes.tags.split(',') | map('trim') | map('lower') | join(' ') }}"
    )
    assert template.text(tagged("a, B", "c,d;", "e,-f")) == b"a b\n"


def test_no_filter_or_method_prints_unsafe_text_or_freezes_the_file():
    uses = [f"x | {name}" for name in FILTERS if not name.startswith(("select", "reject"))]
    uses += ["x | select('string') | join", "x | reject('none') | join"]
    uses += [f"x.{name}()" for name in dir(str) if not name.startswith("_")]
    uses += ["x + 'a'", "'a' + x", "x * 2", "x[1:]", "x in 'abc'", "'-'.join([x])", "x.split"]
    uses += ["'{:>9}'.format(x)", "{x: 1} | tojson", "x | reverse | join", "config.get(x, 1)"]
    for use in uses:
        template = for_each(f"{{% set x = m.attributes.tags %}}ok {{{{ {use} }}}}")
        try:
            template.text(tagged("a"))
        except RenderError:
            continue  # this is no use of a string
        assert b"$" not in template.text(tagged("a", "b$ $c")), use
        assert "web/0" not in template.left_out, use


def test_a_number_stays_with_its_member_and_is_unique(monkeypatch):
    template, members = for_each("{{ m.number }}"), [member(f"web/{at}") for at in range(9)]
    assert template.text(facts(*members)).split()[1:] == template.text(facts(*members[1:])).split()
    monkeypatch.setattr(members_module, "NUMBER_MAX", 9)
    assert sorted(map(int, template.text(facts(*members)).split())) == list(range(1, 10))


def test_an_empty_list_says_why_its_members_were_left_out():
    with pytest.raises(RenderError, match="'web/1': its attribute 'tags' is not one word"):
        for_each("{{ m.attributes.tags }}").text(facts(member(attributes={"tags": "a,b"})))


def test_the_translations_from_consul_template():
    sources = re.findall(r"}` \| `({.*})` \|", (ROOT / "docs/coming-from.md").read_text())
    state = facts(member(), **{"app/a": "1", "app/deep/c": "3"})
    texts = [FileTemplate(source, "t").text(state) for source in sources]
    assert texts == [b"10.0.0.1:80 ", b"1 2", b"a=1 "]
