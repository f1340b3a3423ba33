"""Text such as ``false`` is false in a template's tests, unless the tested block uses it."""

import pytest
from jinja2.sandbox import SandboxedEnvironment

from tests.agent.render.test_filters import text
from tests.agent.render.test_template import facts, for_each, member, tagged
from trex_paxos.agent.render.template import FileTemplate
from trex_paxos.core.metadata.commands import Change

with_and_without_tracing = pytest.mark.parametrize("start", ["", "{% set traces = 'bool' %}"])


@with_and_without_tracing
@pytest.mark.parametrize(
    "source",
    [
        "{% if config['f/a'] %}on{% endif %}",
        "{% if var.a %}on{% endif %}",
        "{{ '' if not config.get('f/a', '') else 'on' }}",
        "{% set flag = keys('f/').a %}{% if flag and true %}on{% endif %}",
        "{% for value in keys('f/').values() | select %}on{% endfor %}",
        "{% if config['f/a'] | default(false) %}on{% endif %}",
        "{% if config['f/a'] %}o{% endif %}{% if config['f/a'] | bool %}n{% endif %}",
        "{% macro on(flag) %}{% if flag %}on{% endif %}{% endmacro %}{{ on(var.a) }}",
        "{% if config.off or config['f/a'] %}on{% endif %}",
    ],
)
def test_text_that_is_only_tested_is_a_flag(start, source):
    for value in ("false", "0", "No", "OFF\n", "true"):
        template = FileTemplate(f".{start}{source}", "t", var={"a": value})
        expected = b".on" if value == "true" else b"."
        assert template.text(facts(**{"f/a": value, "off": "off"})) == expected


@with_and_without_tracing
@pytest.mark.parametrize(
    "use",
    [
        *("x", "x or 3", "x | default(3, true)", "x | int", "x | length", "x | trim", "x | string"),
        *("'a' ~ x", "'a' + x", "x + 'a'", "'%s' % x", "'{}'.format(x)", "x[:1]", "x.zfill(2)"),
        *("[x]", "[x] | join", "' '.join([x])", "[x] | map('int') | list", "'a' | replace('a', x)"),
        *("{'b': [x]} | tojson", "config | tojson", "config", "{'b': x} | urlencode"),
    ],
)
def test_text_that_is_also_used_stays_true(start, use):
    source = f"{start}{{% set x = config.a %}}{{% if x %}}on {{{{ {use} }}}}{{% endif %}}"
    expected = SandboxedEnvironment().from_string(source).render(config={"a": "0"})
    assert text(source, a="0") == expected


def test_each_value_is_judged_by_itself_and_for_each_text():
    source = "{% if config.a %}A{{ config.a if config.shows }}{% endif %}{{ 'B' if config.b }}"
    template = FileTemplate(f".{source}", "t")
    assert template.text(facts(a="no", b="no", shows="yes")) == b".Ano"
    assert template.text(facts(a="no", b="no", shows="no")) == b"."


@pytest.mark.parametrize(
    "branch", ["config.gone", "serving('nowhere')", "serving()", "m.attributes.gone"]
)
def test_a_branch_that_a_flag_turns_off_has_no_effect(branch):
    template = for_each(f"{{{{ m.id }}}}{{% if config.a %}}{{{{ {branch} }}}}{{% endif %}}")
    assert template.text(facts(member(), a="false")) == b"web/1\n"
    assert not template.left_out and list(template.rings) == ["web"]
    assert template.depends_on(Change("config", "a", None, None))


def test_of_a_members_text_only_an_attribute_that_says_false_is_a_flag():
    state = tagged("false", "False", "0", "no", "off", "true")
    for source in (
        "serving('web') if m.attributes.tags",
        "serving('web') | selectattr('attributes.tags')",
    ):
        assert for_each("{{ m.id[-1] }}", source).text(state) == b"2\n3\n4\n5\n"
    printed = for_each("{{ m.attributes.tags }}", "serving('web') if m.attributes.tags")
    assert printed.text(tagged("false")) == b"false\n"
    others = for_each("listed", "serving() if m.id and m.zone")
    assert others.text(facts(member("false", zone="false"))) == b"listed\n"


@with_and_without_tracing
@pytest.mark.parametrize(
    "source",
    [
        "{{ (config.get('a') or 'yes') | bool }}",
        "{{ (config.a or true) | bool }}",
        "{{ (config.a or config.on) | bool }}",
        "{{ (config.get('gone', '') or config.a or 'yes') | bool }}",
        "{{ config.a | default(true, true) | bool }}",
        "{{ config.a | d(config.on, boolean=true) | bool }}",
        "{{ (config.a if config.a else 'yes') | bool }}",
        "{{ (config.a or config.on) != 'no' }}",
        "{{ {'no': false, 'yes': true}[config.a or config.on] }}",
        "{{ true if config.a or 'yes' else false }}",
        "{{ true if config.a | default('yes', true) else false }}",
        "{% set x = config.a or 'yes' %}{{ true if x else false }}",
        "{% set x = config.a %}{% if not x %}{% set x = 'yes' %}{% endif %}{{ x | bool }}",
        "{% if config.a %}{{ config.a | bool }}{% else %}True{% endif %}",
        "{{ not (config.a and config.a in ['no', 'off']) }}",
    ],
)
def test_a_default_replaces_only_an_empty_value(start, source):
    for value, expected in (("no", "False"), ("yes", "True"), ("", "True")):
        assert text(start + source, a=value, on="yes") == expected


@with_and_without_tracing
@pytest.mark.parametrize(
    "test",
    [
        "{% if config.a %}on{% endif %}",
        "{{ 'on' if config.on and config.get('a', 'yes') }}",
        "{% if not config.on %}{% elif config['a'] %}on{% endif %}",
        "{% for m in serving('web') if config.a %}{{ m.ip }}{% endfor %}",
        "{% set x = config.a %}{% if x %}{{ config.on }}{% endif %}",
        "{% macro on() %}on{% endmacro %}{% if config.a %}{{ on() }}{% endif %}",
        "{% if config.a %}{{ keys('other/') }}{% if config.a %}a{% endif %}{% endif %}",
    ],
)
def test_printing_a_flag_elsewhere_does_not_change_its_test(start, test):
    template = FileTemplate(start + "# {{ config.a }}" + test, "t", allow_empty=True)
    assert template.text(facts(member(), a="no", on="yes")) == b"# no"
    assert not template.stayed_true


@pytest.mark.parametrize("elsewhere", ["config.a | bool", "config.a == 'yes'"])
@pytest.mark.parametrize(
    "test",
    [
        "{{ 'on' if [config.a] | select | list }}",
        "{% set x = config.a and config.on %}{{ 'on' if x }}",
        "{% set x = config.a or config.on %}{{ 'off' if not x }}",
        "{% set x = config.a and 'on' %}{{ x or '' }}",
        "{% if config.a %}on{% elif false %}{{ config.a }}{% endif %}",
    ],
)
def test_comparing_a_flag_elsewhere_does_not_change_its_test(test, elsewhere):
    assert text(f"{test}{{{{ {elsewhere} }}}}", a="no", on="yes") == "False"


@pytest.mark.parametrize(
    "source",
    [
        "{% set x = config.a %}{% set line = x ~ '' %}{% if x %}{{ line }}{% endif %}",
        "{% set line %}{{ config.a }}{% endset %}{% if config.a %}{{ line }}{% endif %}",
        "{% if false %}{% elif not config.a %}unset{% else %}{{ config.a }}{% endif %}",
        "{% set all = keys('') %}{% for k, v in all.items() if v %}{{ all[k] }}{% endfor %}",
        "{% set d = {'v': config.a} %}{% if d.v %}{{ config.a }}{% endif %}",
        "{% if config.a %}{{ keys('').values() | join }}{% endif %}",
        "{% macro a() %}{{ config.a }}{% endmacro %}{{ a() if config['a'] }}",
        "{% macro w(v, line) %}{{ line if v }}{% endmacro %}{{ w(config.a, config.a ~ '') }}",
        (
            "{% macro w(v) %}{{ caller() if v }}{% endmacro %}"
            "{% call w(config.a) %}{{ config.a }}{% endcall %}"
        ),
    ],
)
def test_a_block_may_use_the_value_under_another_name(source):
    assert text(source, a="no") == "no"


@pytest.mark.parametrize(
    ("source", "named"),
    [
        ("{% if config.a %}{{ config.a }}{% endif %}", {"the value of 'a'"}),
        ("{{ config.a if 'a' in config }} {{ config.a or 3 }} {{ 1 if config.a | bool }}", set()),
        (
            "{% for m in serving('web') if m.attributes.tags %}{{ m.attributes.tags }}{% endfor %}",
            {"the attribute 'tags' of a member"},
        ),
    ],
)
def test_a_value_that_stays_true_is_named(source, named):
    template, members = FileTemplate(source, "t"), tagged("false", "false").members.values()
    template.text(facts(*members, a="off"))
    assert template.stayed_true == named
