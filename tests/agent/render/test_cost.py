"""A template's cost grows linearly with the members and keys, and its output has a limit."""

import pytest

from tests.agent.render.test_template import facts, for_each, member
from tests.helpers.work import Work
from trex_paxos.agent.render import output
from trex_paxos.agent.render.options import RenderError
from trex_paxos.agent.render.template import FileTemplate
from trex_paxos.core.metadata.commands import Change

LOOP = "{% for m in serving('web') %}LINE\n{% endfor %}"


def fleet(size):
    """Only the second half has a ``share`` and usable ``tags``."""
    members = []
    for at in range(size):
        attributes = {"share": "3", "tags": "1"} if at >= size // 2 else {"tags": '"a b"'}
        members.append(member(f"web/{at:04}", attributes=attributes, zone="ab"[at % 2]))
    return facts(*members, **{f"{each.id}/limit": "1" for each in members})


def cost(source, state):
    template = FileTemplate(source, "t")
    template.text(state)  # this may compile it again
    with Work() as work:
        template.text(state)
    return work.lines


@pytest.mark.parametrize(
    "source",
    [
        *(
            LOOP.replace("LINE", line)
            for line in (
                "{{ 9 // m.attributes.share | int }}",
                "{{ m.attributes.tags.upper() }}",
                "{{ '-'.join([m.attributes.tags]) }}",
                "{{ (m.attributes.tags | from_json) + 1 }}",
                "{% for _ in [1] %}.{% endfor %}{{ m.attributes.share | int }}",
                "{% for _ in [1] %}{{ m.attributes.share | int }}{% endfor %}",
                ".{% if loop.first %}{{ m.attributes.share | int }}{% endif %}",
                "{{ keys(m.id ~ '/').items() | list }} {{ config | length }}",
                "{{ m.attributes.share }} {{ serving('web') | length }} {{ members('web')[0].id }}",
            )
        ),
        "{% for m in serving('web') if m.attributes.share | int > 1 %}{{ m.id }}{% endfor %}",
        "{% for (m,) in serving('web') | batch(1) if m.attributes.share | int %}.{% endfor %}",
        (
            "{% macro each() %}{% for m in serving('web') if kwargs %}{{ caller(m, varargs[0]) }}"
            "{% endfor %}{% endmacro %}"
            "{% call(m, n) each(2, a=1) %}{{ n * m.attributes.share | int }}{% endcall %}"
        ),
        "{{ serving('web') | map(attribute='attributes.share') | map('int') | sum }}",
        "{% set ns = namespace(sum=0) %}"
        + LOOP.replace("LINE", "{% set ns.sum = ns.sum + m.attributes.share | int %}{{ ns.sum }}"),
        "{{ serving('web') | map(attribute='attributes.share') | sort }}",
        "{{ serving('web') | selectattr('attributes.share', 'gt', '1') | list | length }}",
        "{{ serving('web') | sort(attribute='attributes.share') | length }}",
        "{{ serving('web') | sort(attribute='zone,attributes.share') | length }}",
        "{{ serving('web') | groupby('attributes.share') | length }}",
        "{{ (serving('web') | max(attribute='attributes.share')).id }}",
    ],
)
def test_the_cost_is_linear(source):
    assert cost(source, fleet(160)) < 5 * cost(source, fleet(40))


def test_judging_a_change_does_not_visit_each_prefix():
    template, size = for_each("{{ keys(m.id ~ '/') | list }}"), 20
    assert template.text(fleet(size)) == b"['limit']\n" * size
    compared = []

    class Key(str):  # noqa: SLOT000
        def startswith(self, prefixes):
            compared.extend(prefixes)
            return super().startswith(prefixes)

    assert template.depends_on(Change("config", Key("web/0019/new"), None, None))
    assert not template.depends_on(Change("config", Key("web/0020/new"), None, None))
    assert len(compared) < size


@pytest.mark.parametrize(
    "source",
    [
        LOOP.replace("LINE", "{{ (m.attributes.a if loop.first else m.attributes.b) | int }}"),
        LOOP.replace("LINE", "{{ m.attributes['a' if loop.changed(1) else 'b'] | int }}"),
        "{% set ns = namespace(at=0) %}"
        + LOOP.replace(
            "LINE", "{% set ns.at = ns.at + 1 %}{{ m.attributes['b' if ns.at > 1 else 'a'] | int }}"
        ),
        (
            "{% set all = serving('web') %}"
            "{% for m in all[:1] %}{{ m.attributes.a | int }}\n{% endfor %}"
            "{% for m in all[1:] %}{{ m.attributes.b | int }}\n{% endfor %}"
        ),
    ],
)
def test_a_member_is_judged_in_the_place_that_it_finally_gets(source):
    template, attributes = FileTemplate(source, "t"), [{}, {}, {"a": "1"}, {"b": "2"}]
    members = [member(f"web/{at}", attributes=each) for at, each in enumerate(attributes)]
    assert template.text(facts(*members)) == b"1\n2\n"
    assert template.left_out == dict.fromkeys(("web/0", "web/1"), "it has no attribute 'a'")


def test_loops_may_be_nested_as_deeply_as_python_allows():
    depth = 17
    line = "{% for _ in [1] %}" * depth + "{{ m.attributes.share | int }}" + "{% endfor %}" * depth
    assert for_each(line).text(fleet(4)) == b"3\n3\n"


def test_text_that_macros_pass_on_counts_once(monkeypatch):
    monkeypatch.setattr(output, "OUTPUT_BYTES_MAX", 4)
    source = "{% macro a() %}1234{% endmacro %}{% macro b() %}{{ a() }}{% endmacro %}{{ b() }}"
    template = FileTemplate(source, "t")
    assert template.text(facts()) == template.text(facts()) == b"1234"


def test_a_mistake_in_a_loop_fails_the_file_although_members_are_skipped():
    with pytest.raises(RenderError, match="t, line 2: there is no key 'gone'"):
        for_each("{{ m.attributes.share | int }}\n{{ config.gone }}").text(fleet(4))


def test_changing_a_list_does_not_change_the_next_one():
    line = "{% set peers = serving('web') %}{% set _ = peers.remove(m) %}{{ peers | length }}"
    assert for_each(line).text(fleet(3)) == b"2\n2\n2\n"


ENDLESS = (
    "{% for a in range(99999) %}{% for b in range(99999) %}{{ config.a }}{% endfor %}{% endfor %}"
)


@pytest.mark.parametrize(
    "source",
    [
        ENDLESS,
        f"{{% macro all() %}}{ENDLESS}{{% endmacro %}}{{{{ all() }}}}",
        f"{{% set all %}}{ENDLESS}{{% endset %}}{{{{ all }}}}",
        f"{{% filter upper %}}{ENDLESS}{{% endfilter %}}",
        f"{{% set all %}}{ENDLESS.replace('{{ config.a }}', 'x' * 9999)}{{% endset %}}",
        "{{ 'x' * 10**15 }}",
        "{{ 10**15 * config.a }}{{ 1 | bool }}",
    ],
    ids=lambda source: source[:16],
)
def test_too_much_output_fails_before_it_is_complete(source):
    with pytest.raises(RenderError, match="the output exceeds the limit of 64 MiB"):
        FileTemplate(source, "t").text(facts(a="x" * (1 << 20)))


def test_the_limit_counts_bytes(monkeypatch):
    monkeypatch.setattr(output, "OUTPUT_BYTES_MAX", 4)
    template = FileTemplate("{{ config.a }}", "t")
    assert template.text(facts(a="éé")) == "éé".encode()
    with pytest.raises(RenderError, match="exceeds the limit"):
        template.text(facts(a="éé."))
