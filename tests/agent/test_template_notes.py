"""A flag that a template tests without ``bool`` is noted, and changes no exit code."""

import re


def test_the_note_ends_with_its_cure(machine, trex_client):
    template, out = machine.files / "t", machine.files / "out"
    trex_client.put("flags/new", "false")
    template.write_text("{{ 'on' if config['flags/new'] else 'off' }}{{ config.get('n', '') }}")
    machine.write("flags", '[files.flags]\ntemplate = "t"\nto = "out"')
    machine.start()
    machine.until(out.exists)
    trex_client.put("n", "2")
    machine.until(lambda: out.read_text() == "on2" and not machine.row("flags")["pending"])
    cure = re.search(r"note: .*Write `(.*)`", machine.do("status", "--fail-on-warning").out)[1]

    template.write_text(f"{{{{ 'on' if {cure} else 'off' }}}}")
    machine.do("reload", "--fail-on-warning")
    machine.until(lambda: out.read_text() == "off")
    assert machine.row("flags")["notes"] == []
    assert machine.log().count("render.template.doubted") == 1

    trex_client.put("flags/new", "maybe")
    machine.until(lambda: "'flags/new' is not a boolean" in machine.row("flags")["error"])
    assert out.read_text() == "off"
