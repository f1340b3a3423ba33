"""Text such as ``false`` is false in a template's tests, unless the template also uses it."""

import pytest
from jinja2.sandbox import SandboxedEnvironment

from tests.render.test_filters import text
from tests.render.test_template import facts, for_each, member, tagged
from trex_paxos.core.metadata.commands import Change
from trex_paxos.render.template import FileTemplate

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
    source = "{{ 'A' if config.a }} {{ 'B' if config.b }} {{ config.a if config.shows }}"
    template = FileTemplate(f".{source}", "t")
    assert template.text(facts(a="no", b="no", shows="yes")) == b".A  no"
    assert template.text(facts(a="no", b="no", shows="no")) == b".  "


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
