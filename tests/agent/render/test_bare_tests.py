"""A template that takes the truth of a key's, a variable's or an attribute's text is rejected."""

import re

import pytest

from tests.agent.render.test_template import facts, member
from tests.helpers.command import ROOT
from trex_paxos.agent.render.options import RenderError
from trex_paxos.agent.render.template import FileTemplate

JSON = '{"tls": false, "name": "", "list": [{"id": "a", "on": true}, {"id": "b", "on": false}]}'
STATE = facts(
    member("w1", zone=None, attributes={"on": "false", "rank": "2"}),
    member("w2", zone=None, attributes={"on": "true", "rank": "1"}),
    **{"off": "false", "n": "0", "empty": "", "hosts": "a,,b", "json": JSON}
    | {"f/x": "false", "f/y": "true"},
)

TESTS = """
{% if V %}Y{% endif %}
{% if false %}{% elif V %}Y{% endif %}
{{ 'Y' if V }}
{{ '' if not V else 'Y' }}
{{ V and 'Y' or '' }}
{{ 'Y' if true and V }}
{{ 'Y' if V or false }}
{{ 'Y' if (V or config.n) == true }}
{% for i in [1] if V %}Y{% endfor %}
{{ [V] | select | join }}
{{ 'Y' * (1 - [V] | reject | list | length) }}
{{ [{'a': V}] | selectattr('a') | join }}
{{ 'Y' * (1 - [{'a': (0, V)}] | rejectattr('a.1') | list | length) }}
{{ [{'a': V}] | selectattr('A' | lower) | join }}
{{ [{'a': V}] | selectattr(*['a']) | join }}
{{ [[V]] | map('select') | map('join') | join }}
{{ ['', 'Y'] | sort(reverse=V) | first }}
{{ '' | default('Y', V) }}
{% autoescape V %}{% endautoescape %}
"""
WAYS = """
{% set x = V %}TEST
{% set x, y = V, 1 %}TEST
{% with x = V %}TEST{% endwith %}
{% set x = V %}{% if false %}{% set x = false %}{% endif %}TEST
{% set x = false %}{% if false %}{% elif true %}{% set x = V %}{% endif %}TEST
{% set x = V %}{% for x in [1] %}{% set x = 1 %}{% endfor %}TEST
{% set x = V %}{% with %}{% set x = 1 %}{% endwith %}TEST
{% set x = V %}{% for x in [] %}{% else %}TEST{% endfor %}
{% set x = V %}{% filter trim %}TEST{% endfilter %}
{% set x = V %}{% block b %}TEST{% endblock %}
{% set x = V if true else 1 %}TEST
{% set x = {}.gone | default(V) %}TEST
{% set x = {}.get('gone', V) %}TEST
{% set x = config.hosts | int(V) %}TEST
{% set x = (config.json | from_json).get('gone', V) %}TEST
{% set x = ([V] + [1])[:1] | first %}TEST
{% set x = [[V]] | sum(start=[]) | reverse | unique | max %}TEST
{% set x = ([V] | batch(1) | first).pop() %}TEST
{% set x = [{}] | map(attribute='a', default=V) | list | last %}TEST
{% set x = [{'a': V}] | map('items') | map('first') | map('last') | first %}TEST
{% set x = cycler(V).next() %}TEST
{% set x = dict([('a', V)]).copy().a %}TEST
{% set x = namespace({'a': V}) | attr('a') %}TEST
{% set get = {'a': V}.get %}{% set x = get('a') %}TEST
{% for x in {V: 1} %}TEST{% endfor %}
{% for name, x in {'a': V} | dictsort %}TEST{% endfor %}
{% for x, all in [{'a': V}] | groupby('a') %}TEST{% endfor %}
{% for each in [{'a': V}] | groupby('a') %}{% set x = each.list[0].a %}TEST{% endfor %}
{% for i in [1, V] %}{% set x = loop.first and loop.nextitem %}TEST{% endfor %}
{% for i in [1] %}{% set x = loop.cycle(V) %}TEST{% endfor %}
{% for x in [0] recursive %}TEST{{ loop([V]) if loop.depth == 1 }}{% endfor %}
{% set ns = namespace(a=0) %}{% for i in [1, 2] %}{% set x = ns.a %}TEST{% set ns.a = V %}{% endfor %}
{% set a = [] %}{% set b = a %}{% set _ = b.append(V) %}{% set x = a[0] %}TEST
{% set a = [] %}{% set _ = a.extend([V]) %}{% set x = a[-1] %}TEST
{% set a = {} %}{% set _ = a.update(b=V) %}{% set x = a.b %}TEST
{% set a = {} %}{% set _ = a.setdefault(1, []).insert(0, V) %}{% set x = a[1][0] %}TEST
{% set a = config.json | from_json %}{% set _ = a.list.append(V) %}{% set x = a.list[2] %}TEST
{% macro m(x) %}TEST{% endmacro %}{{ m(V) }}
{% macro m(a, x=1) %}TEST{% endmacro %}{{ m(1, x=V) }}
{% macro m(a=V, x=a) %}TEST{% endmacro %}{{ m() }}
{% macro m(a, x) %}TEST{% endmacro %}{{ m(*[0, V]) }}
{% macro m(x) %}TEST{% endmacro %}{{ [m][0](**{'x': V}) }}
{% macro m(a) %}{% set x = varargs[0] %}TEST{% endmacro %}{{ m(1, V) }}
{% macro m() %}{% set x = kwargs.a %}TEST{% endmacro %}{{ m(a=V) }}
{% macro m() %}TEST{% endmacro %}{% set x = V %}{{ m() }}{% set x = 1 %}
{% macro m(a) %}{{ later(a) }}{% endmacro %}{% macro later(x) %}TEST{% endmacro %}{{ m(V) }}
{% macro m(x, n) %}TEST{{ m(V, 0) if n }}{% endmacro %}{{ m(0, 1) }}
{% macro m(a) %}{{ caller(a) }}{% endmacro %}{% call(x) m(V) %}TEST{% endcall %}
{% macro m(a) %}{% set _ = a.append(V) %}{% endmacro %}{% set l = [] %}{{ m(l) }}{% set x = l[0] %}TEST
""".replace("TEST", "{{ 'Y' if x }}")
TEXTS = """
{{ 1 if var.a }}
{{ 1 if keys('f/').x }}
{{ 1 if config.get('a', false) }}
{{ 1 if config.a | default(false, true) | trim | lower }}
{{ 1 if config.a.strip()[:5] }}
{{ 1 if config.a ~ '' }}
{{ 1 if '' + config.a }}
{{ 1 if '%(a)s' % config }}
{{ 1 if '{}'.format(config.a) }}
{{ 1 if keys('f/').values() | join }}
{{ [config.a] | map(var.filter) | select | list }}
{% set t %} {{ config.a }} {% endset %}{{ 1 if t | trim }}
{% set t | trim %}{% filter lower %}{{ config.a }}{% endfilter %}{% endset %}{{ 1 if t }}
{% macro m() %}{{ caller() }}{% endmacro %}{% set t %}{% call m() %}{{ var.a }}{% endcall %}{% endset %}{{ 1 if t }}
{% block b %}{{ config.a }}{% endblock %}{{ 1 if self.b() }}
{% macro never_called() %}{{ 1 if config.a }}{% endmacro %}
{% for name, value in keys('f/').items() if value %}{% endfor %}
{% for m in members() if m.attributes.on %}{{ m.attributes.on }}{% endfor %}
{% for m in serving() if m['attributes'].get('on', '') %}{% endfor %}
{% for m in serving() %}{% for k, v in m.items() if v.on %}{% endfor %}{% endfor %}
{{ serving() | selectattr('attributes.on') | first }}
{{ serving() | selectattr('attributes.' ~ var.name) | first }}
{{ serving() | map(attribute='attributes') | rejectattr('on') | first }}
{{ 1 if serving() | join('', 'attributes.on') }}
"""
LEGAL = """
{{ config.empty or 'd' }} {{ config.n or 3 }} {{ config.empty or -1 }} {{ config.empty or [] }} => d 0 -1 []
{{ (config.off or 'true') | bool }} {{ config.off | default(true, true) | bool }} => False False
{{ config.gone | default(config.n, true) }} {{ config.empty | d(config.n, boolean=true) }} => 0 0
{{ 'Y' if 'n' in config and config.n is defined and config.n != '' and not config.n | int }} => Y
{{ 'Y' if config.n.isdigit() and config.hosts.startswith('a') and config.off | length }} => Y
{{ 'Y' if keys('f/') and keys('f/').items() and not keys('z/') and config.n | int % 2 + 1 }} => Y
{% for name in keys('f/') if name %}{{ name }}{% endfor %} => xy
{% for k, v in keys('f/').items() if k and v | bool %}{{ k }}{{ ',' if not loop.last }}{% endfor %} => y
{{ keys('f/').values() | map('bool') | select | list }} => [True]
{{ keys('f/').values() | select('eq', 'true') | list }} => ['true']
{{ config.hosts.split(',') | map('trim') | select | join }} => ab
{% set j = config.json | from_json %}{{ j.tls or j.name or config.n }} => 0
{{ (config.json | from_json).list | selectattr('on') | join('', 'id') }} => a
{% for m in serving(var.ring) if m.ip and m.attributes %}{{ m.zone or m.id }}{% endfor %} => w1w2
{% for m in serving() if m.attributes.get('on', 'false') | bool %}{{ m.id }}{% endfor %} => w2
{% for m in serving() | sort(attribute='attributes.rank') if m.ip %}{{ m.id }}{% endfor %} => w2w1
{% for r, all in serving() | groupby('attributes.rank') if all %}{{ all[0].zone or r }}{% endfor %} => 12
{{ serving() | selectattr('attributes.on', 'eq', config.off) | selectattr('ip') | join('', 'id') }} => w1
{% for m in serving() %}{{ '!' if loop.changed(m.attributes.rank) }}{% endfor %} => !!
{% set x = config.off %}{% set x = x | bool %}{% macro m() %}{{ x or 'N' }}{{ not x }}{% endmacro %}{{ m() }} => NTrue
{% for x in keys('f/').values() %}{{ x }}{% endfor %}{% set x = 'n' in config %}{{ 'Y' if x }} => falsetrueY
{% macro a(x) %}{{ x }}{% endmacro %}{% macro b(x) %}{{ not x }}{% endmacro %}{{ a(config.n) ~ b(0) }} => 0True
{% set d = {'tls': config.off | bool, 'name': config.n} %}{{ 'Y' if d.tls else d.name }} => 0
{% set ns = namespace(any=false, name=config.n) %}{{ ns.any or ns.name }} => 0
{% for name, on in [(config.n, true)] if on %}{{ name }}{% endfor %} => 0
{{ 'Y' if {'true': true, 'false': false}[config.off] else 'N' }} => N
{% set l = [] %}{% set _ = l.append(config.n) %}{{ l | join if l }} => 0
{% set g = {} %}{% set _ = g.setdefault(config.n, []).append(config.n) %}{{ g.values() | select | list }} => [['0']]
{% set url = 'http://' ~ config.n if 'n' in config else '' %}{{ url if url }} => http://0
{% set lines %}{% for v in keys('f/').values() %}{{ v }};{% endfor %}{% endset %}{{ lines if lines }} => false;true;
{% set on | bool %}{{ config.off }}{% endset %}{{ not on }} => True
"""
# ruff: noqa: E501 - one template for each line


def lines(text):
    return text.strip().splitlines()


def rendered(source):
    return FileTemplate(source, "t", allow_empty=True, var={"ring": ""}).text(STATE).decode()


def refusal(source):
    with pytest.raises(RenderError, match="this tests the text") as raised:
        FileTemplate(source, "t")
    return str(raised.value)


@pytest.mark.parametrize("source", lines(TESTS) + lines(WAYS))
def test_text_is_rejected_wherever_a_boolean_works(source):
    assert refusal(source.replace("V", "config.off")).startswith("t, line 1: ")
    assert rendered(source.replace("V", "(config.off | bool)")) == ""


@pytest.mark.parametrize("source", lines(TEXTS))
def test_text_is_rejected_however_it_is_read(source):
    refusal(source)


@pytest.mark.parametrize("line", lines(LEGAL))
def test_other_tests_have_the_meaning_of_jinja(line):
    source, expected = line.split(" => ")
    assert rendered(source) == expected


def test_the_error_has_every_line_and_the_remedies():
    said = refusal("{% set x = config.a %}\n{% if true\nand x %}\n{% elif var.b %}{% endif %}")
    assert said.startswith("t, line 3: ") and said.endswith("such a test: 4")
    assert all(each in said for each in ("`| bool`", "`in`", "`is defined`", "get(KEY, DEFAULT)"))


def test_the_templates_of_the_manual_compile():
    pages = [
        page for each in ("docs", "deploy", "examples") for page in ROOT.glob(f"{each}/**/*.md")
    ]
    text = "\n".join(page.read_text() for page in pages)
    blocks = re.findall(r"```jinja\n(.*?)```", text, re.DOTALL)
    files = re.findall(r"\.j2 <<'END'\n(.*?)\nEND", text, re.DOTALL)
    rows = re.findall(r"\| `({[{%][^`]*})` \|$", text, re.MULTILINE)
    assert blocks and files and rows
    for source in blocks + files + rows:
        FileTemplate(source, "t")
