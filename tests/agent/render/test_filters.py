"""The filters ``bool``, ``from_json``, ``int`` and ``float``."""

import json

import pytest
from jinja2.filters import FILTERS
from jinja2.sandbox import SandboxedEnvironment

from tests.agent.render.test_template import facts, for_each, member, tagged
from trex_paxos.agent.render.options import RenderError
from trex_paxos.agent.render.template import FileTemplate

WAYS = [
    "x | F",
    "x | default('0') | trim | upper | F",
    "x | replace('_', '') | title | F",
    "x.strip().split(',')[0] | F",
    "x.split(',') | map('lower') | join | F",
    "[x] | map('F') | first",
    "x[:9] | F",
    "(x ~ ' ') | F",
    "(' ' + x) | F",
    "('%s' % x) | F",
    "'{}'.format(x) | F",
]
"""Ways from the text ``x`` to the filter ``F``."""
both_filters = pytest.mark.parametrize("name", ["bool", "from_json"])


def text(source, **config):
    return FileTemplate(source, "t", allow_empty=True).text(facts(**config)).decode()


def test_bool_takes_the_usual_spellings():
    for words, expected in [("true yes on 1", "True"), ("false no off 0", "False")]:
        for word in words.split():
            for spelled in (word, word.upper(), f" {word.title()}\n"):
                assert text("{{ config.a | bool }}", a=spelled) == expected
    assert text("{{ config.get('a', true) | bool }} {{ config.a | d(0) | bool }}") == "True False"


def test_from_json_gives_all_of_a_key():
    value = {"a b": [1, -2.5, None, True, "x;\ny", ""], "on": "no"}
    source = "{% set all = config.a | from_json %}{{ [all, all.on | bool] | tojson }}"
    assert json.loads(text(source, a=json.dumps(value))) == [value, False]
    with pytest.raises(RenderError, match="the value of 'a' is not a boolean"):
        text(source, a='{"on": 2}')


@both_filters
def test_other_text_fails_with_the_name_of_the_key_and_without_its_value(name):
    source = f"\n{{{{ keys('a/').b | {name} }}}}"
    for value in ("", "secret", "NaN", "1e999", '"\\ud800"', "[" * 9999, "9" * 9999, b"\xff"):
        with pytest.raises(RenderError, match="t, line 2: the value of 'a/b'") as raised:
            text(source, **{"a/b": value})
        assert "secret" not in str(raised.value)
    with pytest.raises(RenderError, match="there is no key 'a/b'"):
        text(source)
    with pytest.raises(RenderError, match="the variable 'a'"):
        FileTemplate(f"{{{{ var.a | {name} }}}}", "t", var={"a": "x"}).text(facts())


@both_filters
@pytest.mark.parametrize("way", WAYS)
def test_a_bad_key_fails_the_file_and_a_bad_member_is_left_out(name, way):
    line = "{{ m.id }} {{ config.other }} {{ WAY | int }}".replace("WAY", way.replace("F", name))
    with pytest.raises(RenderError, match="the value of 'a'"):
        for_each("{% set x = config.a %}" + line).text(facts(member(), a="maybe", other="o"))
    template = for_each("{% set x = m.attributes.tags %}" + line)
    state = tagged("maybe", "1", "{a b")._replace(config=facts(other="o").config)
    assert template.text(state) == b"web/1 o 1\n"
    assert "its attribute 'tags'" in template.left_out["web/0"]


@both_filters
@pytest.mark.parametrize("field", ["id", "zone", "address", "host", "attributes.missing"])
def test_no_field_of_a_member_fails_the_file(name, field):
    template = for_each(f"{{{{ m.{field} | {name} }}}}", allow_empty=True)
    assert template.text(facts(member())) == b""


@both_filters
@pytest.mark.parametrize(
    "capture",
    [
        "{% set x %} {{ m.attributes.tags }}{% endset %}",
        "{% macro tags(of) %}{{ of.attributes.tags }}{% endmacro %}{% set x = tags(m) %}",
    ],
)
def test_a_members_text_that_a_block_has_captured_does_not_fail_the_file(name, capture):
    template = for_each(f"{capture}{{{{ m.id }}}} {{{{ x | {name} | int }}}}")
    assert template.text(tagged("maybe", "1", "{a b")) == b"web/1 1\n"


def test_a_method_is_never_printed_in_place_of_a_field():
    with pytest.raises(RenderError, match=r"write \['items'\]"):
        text("{{ (config.a | from_json).items }}", a='{"items": 1}')
    assert text("{{ (config.a | from_json)['items'] }}", a='{"items": 1}') == "1"
    titles = for_each("{{ (m.attributes.tags | from_json).title }}")
    assert titles.text(tagged('"text"', '{"title": "a"}')) == b"a\n"


def test_json_brings_only_plain_words_into_a_file():
    bad = ["a;\nb", "", -1, ["a"], {"a": "b"}, {"a;": "b"}, ["a;"]]
    start = "{% set x = m.attributes.tags | from_json %}"
    for use in ("x", "x | string | upper", "x ~ ''", "'%s' % [x]", "x | pprint", "x[:9]"):
        template = for_each(f"{start}{{{{ {use} }}}}")
        assert template.text(tagged('"ok"', *map(json.dumps, bad))) == template.text(tagged('"ok"'))
    names = for_each(start + "{% for a, b in x.items() %}{{ a }}={{ b }}{% endfor %}")
    assert names.text(tagged(*map(json.dumps, bad))) == b"a=b\n"


@pytest.mark.parametrize(
    ("use", "good", "expected"),
    [
        ("x.a.b + 1", {"a": {"b": 2}}, "3"),
        ("x.get('b', 7) * x.a", {"a": 2}, "14"),
        ("x > 1", 1.5, "True"),
        ("x + 1", 1, "2"),
        ("x | bool", "on", "True"),
        ("x | join(' ')", [80, 81], "80 81"),
        ("x | last", [80, 81], "81"),
        ("x == [80] and 80 in x", [80], "True"),
        ("(x.keys() + x.values()) | join", {"a": 1}, "a1"),
        ("x.upper()", "a", "A"),
    ],
)
def test_json_of_another_type_does_not_fail_the_file(use, good, expected):
    others = [5, -5, 0.5, True, None, "a", "a b", [], [[1]], {"a": "x"}, {"a": True}, {"": None}]
    template = for_each(f"{{% set x = m.attributes.tags | from_json %}}{{{{ {use} }}}}")
    rendered = template.text(tagged(*map(json.dumps, [good, *others]), "[" * 900 + "]" * 900))
    assert rendered.decode().splitlines()[0] == expected


@pytest.mark.parametrize("use", ["config.gone", "config.a + 1", "(config.a | from_json).b"])
def test_a_mistake_beside_json_of_a_member_still_fails_the_file(use):
    template = for_each(f"{{{{ m.attributes.tags | from_json }}}}{{{{ {use} }}}}", allow_empty=True)
    with pytest.raises(RenderError):
        template.text(tagged("1")._replace(config=facts(a="true").config))


@pytest.mark.parametrize("start", ["", "{% set traces = 'bool' %}"])
def test_text_renders_as_a_plain_string_does(start):
    uses = [f"x | {name}" for name in FILTERS if name not in ("random", "int", "float")]
    uses += [f"x.{name}()" for name in dir(str) if not name.startswith("_")]
    uses += ["[x]", "x ~ 1 ~ none", "x + ('<' | e)", "x is string", "x[::-1]", "x == 'Off'"]
    for use in uses:
        source = f"{start}{{% set x = config.a %}}.{{{{ {use} }}}}"
        try:
            expected = SandboxedEnvironment().from_string(source).render(config={"a": "Off"})
        except Exception:  # noqa: BLE001 - this is no use of a string
            continue
        if " at 0x" not in expected:
            assert text(source, a="Off") == expected, use


@pytest.mark.parametrize("name", ["int", "float"])
@pytest.mark.parametrize("way", WAYS)
def test_a_key_that_is_not_a_number_fails_the_file(name, way):
    source = f"{{% set x = config.a %}}{{{{ {way.replace('F', name)} }}}}"
    assert float(text(source, a="12")) == 12
    for value in ("ten", "10s", ""):
        with pytest.raises(RenderError, match="the value of 'a' is not a number"):
            text(source, a=value)


def test_a_variable_or_a_field_of_json_that_is_not_a_number_fails_the_file():
    with pytest.raises(RenderError, match=r"the variable 'a' is not a number.*`\| int\(0\)`"):
        FileTemplate("{{ var.a | int }}", "t", var={"a": "x"}).text(facts())
    with pytest.raises(RenderError, match="the value of 'a' is not a number"):
        text("{{ (config.a | from_json).b | int }}", a='{"b": "x"}')


@pytest.mark.parametrize(
    ("use", "expected"),
    [
        ("config.a | int(0)", "0"),
        ("config.a | int(default=7)", "7"),
        ("config.a | int(none)", "None"),
        ("config.a | float(0.5)", "0.5"),
        ("config.a | int(base=16)", "255"),
        ("config.b | int", "2"),
        ("config.get('gone', '') | int", "0"),
        ("config.gone | default('') | float", "0.0"),
    ],
)
def test_a_default_or_a_valid_number_gives_what_jinja2_gives(use, expected):
    assert text(f"{{{{ {use} }}}}", a="ff", b=" 2.5\n") == expected


@pytest.mark.parametrize("use", ["m.attributes.tags", "m.attributes.tags | upper"])
def test_a_member_that_has_no_number_does_not_fail_the_file(use):
    assert for_each(f"{{{{ {use} | int }}}}").text(tagged("3", "x")) == b"3\n0\n"
