"""The agent's file, as people write and save it."""

import os
import re
import socket

import pytest
from typer.main import get_command

from tests.helpers.command import ROOT, Ran, app
from trex_paxos.agent.reading import read_settings
from trex_paxos.agent.settings import FileTable, MemberTable

SAMPLE = re.search(r"```toml\n(.*?)```", (ROOT / "docs/agent.md").read_text(), re.DOTALL)[1]


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setenv("PRIVATE_IP", "127.0.0.7")
    monkeypatch.delenv("HOSTNAME", raising=False)
    monkeypatch.setattr(socket, "gethostname", lambda: "web-7.example.com")
    (tmp_path / "settings.json.j2").write_text("{{ config.color }}")
    (tmp_path / "a.toml").write_text(SAMPLE)
    return tmp_path / "a.toml"


def fault(path):
    ran = Ran("agent", "check", str(path))
    assert ran.code == 1, ran.out
    return ran.err


def test_the_file_of_the_manual_needs_no_cluster(file):
    assert "web/web-7/app\n  address: 127.0.0.7:8000" in Ran("agent", "check", str(file)).out


@pytest.mark.parametrize(
    ("old", "new"),
    [("\n", "\r\n"), ("\n", "\r"), ("\n", " \n\t"), ("http =", "\ufeffhttp ="), ('"2m"', "120")],
)
def test_another_way_to_save_it_changes_no_member(file, old, new):
    before = read_settings(file)
    file.write_bytes(SAMPLE.replace(old, new).encode())
    after = read_settings(file)
    assert (after.http, after.files) == (before.http, before.files)
    assert after.members["web"].digest == before.members["web"].digest


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "cp1252"])
def test_another_encoding_is_named(file, encoding):
    file.write_bytes(f"# café\n{SAMPLE}".encode(encoding))
    assert "Save it as UTF-8" in fault(file)


@pytest.mark.parametrize(
    ("old", "new", "why"),
    [
        ("check_timeout", "timeout", "web: timeout: there is no such key. Did you mean check_time"),
        ("[members.", "[member.", "Did you mean members?"),
        ("[members.web]", "[[members]]", "[members.NAME]"),
        ("[members.web]", "[members]", "[members.NAME]"),
        ("grace", "store", "above the first table"),
        (
            "http =",
            'history = "nothing"\nhttp =',
            'history must be "all", "none", a number of slots',
        ),
        ("http =", "history = -1\nhttp =", "not -1"),
        ("http =", "history = false\nhttp =", "history: False is not valid here"),
        ("id =", "zone =", "id is missing"),
        ('"2m"', "2m", "line 9"),
        ("then =", "check =", "`check` does not mention $TREX_FILE"),
        ('"2m"', '"2 min"', "grace: '2 min' is not a valid duration"),
        ('"2m"', "0", "> 0"),
        ('"2m"', '"2m"\nstrict = true', "cannot have a grace period"),
        ('"2m"', '"2m"\ncheck_command = "true"', "one health check"),
        ('"2m"', '"2m"\nattribute = { version = 1.10 }', "a table of strings"),
        ('"2m"', '"2m"\ntoken = [1, 1]', "tokens"),
        ("check =", "# check =", "require check"),
        ('check = "http://', 'check = "', "check: '127.0.0.1:8000/health' cannot be checked"),
        ("${PRIVATE_IP}", "${NOT_SET}", "address: the variable NOT_SET is missing"),
        ("${HOSTNAME}", "$HOSTNAME", "Write ${NAME}"),
        ("${HOSTNAME}", "${HOSTNAME:-a}", "Write ${NAME}"),
        ('/app"', '/app "', "leading or trailing space"),
        (".j2", ".j3", "files.settings: "),
        pytest.param(SAMPLE, "", "is empty", id="empty"),
    ],
)
def test_a_fault_names_its_file_and_cause(file, old, new, why):
    file.write_text(SAMPLE.replace(old, new))
    text = fault(file)
    assert text.startswith(f"trex: {file}: ") and why in text


def test_commands_stay_as_they_are_and_a_variable_can_be_a_number(file, monkeypatch):
    monkeypatch.setenv("CORES", "4")
    file.write_text(SAMPLE.replace("curl", "${X} $$").replace('grace = "2m"', 'weight="${CORES}"'))
    settings = read_settings(file)
    assert settings.files["settings"].then.startswith("${X} $$")
    assert settings.members["web"].options.join.weight == 4


def test_a_folder_has_each_thing_once(file):
    for name in (".#a.toml", "a.toml~", "a.toml.dpkg-old"):
        file.with_name(name).write_text(SAMPLE)
    other = file.with_name("b.toml")
    other.write_text('members.api.id = "api"')
    assert list(read_settings(file.parent).members) == ["web", "api"]
    for text in ('members.web.id = "b"', 'members.b.id = "web/web-7/app"', 'http = "unix:s"'):
        other.write_text(text)
        assert f"is already in {file}" in fault(file.parent)


@pytest.mark.parametrize(
    ("name", "text", "encoding"),
    [
        ("web.tml", 'http = "unix:s"', "utf-8"),
        ("a.TOML", "# nothing yet", "utf-8"),
        ("a.toml.txt", SAMPLE, "utf-16"),
        ("web.conf", "[members.web]\r\nid = faulty", "utf-8-sig"),
        ("web", '# old Mac\r\t[ files."list" ]', "utf-8"),
        (".web.toml", SAMPLE, "utf-8"),
        ("web.toml.dpkg-new", 'members.web.id = "web"', "utf-8"),
    ],
    ids=range(7),
)
def test_an_ignored_file_that_looks_like_its_own_is_a_warning(file, name, text, encoding):
    ignored, folder = file.with_name(name), str(file.parent)
    ignored.write_bytes(text.encode(encoding))
    ran = Ran("agent", "check", folder)
    assert ran.code == 0 and f"ignores {ignored}," in ran.err and "No problems" not in ran.out
    assert Ran("agent", "check", folder, "--fail-on-warning").code == 1
    assert Ran("agent", "check", str(file), "--fail-on-warning").code == 0
    ignored.rename(file.with_name("web.disabled"))
    assert Ran("agent", "check", folder, "--fail-on-warning").code == 0


def test_other_files_in_the_folder_are_no_warning(file):
    file.write_text('[files.peers]\ntemplate = "peers.in"\nto = "peers.conf"')
    backups = "a.toml~", "#a.toml#", ".a.toml.swp", "a.toml.dpkg-old", "a.toml.rpmnew", "a.bak"
    for name in (*backups, "peers.in", "peers.conf", "part.j2", "README.md"):
        file.with_name(name).write_text("[members.web]")
    file.with_name("check.sh").write_text("# see [members.web]\nfiles.sh --all")
    file.with_name("folder.tml").mkdir()
    file.with_name(".#b.toml").symlink_to("nowhere")
    os.mkfifo(file.with_name("pipe.tml"))
    file.with_name("huge.tml").write_text("[members.web]")
    os.truncate(file.with_name("huge.tml"), 2**30)
    ran = Ran("agent", "check", str(file.parent), "--fail-on-warning")
    assert (ran.code, ran.err) == (0, "")


def test_a_line_break_in_a_name_forges_no_line(file):
    table = '[files."a\\nforged"]\ntemplate = "settings.json.j2"\nto = "out"'
    file.write_text(table)
    file.with_name("b\nforged.tml").touch()
    ran = Ran("agent", "check", str(file.parent))
    assert r"file a\nforged: " in ran.out and "\n    | forged.tml" in ran.err
    file.write_text(f"{table}\nwrong = 1")
    assert len(fault(file).splitlines()) == 1


def test_the_keys_are_the_flags():
    def keys(command):
        names = {each.opts[0].removeprefix("--").replace("-", "_") for each in command.params}
        return names - {"config", "credentials", "json"}

    commands = get_command(app).commands
    assert keys(commands["render"]) - {"once", "via"} == set(FileTable.__struct_fields__)
    different = keys(commands["members"].commands["join"]) ^ set(MemberTable.__struct_fields__)
    assert different == {"id", "member", "keep", "lease", "state", "deadline"}


@pytest.mark.parametrize(
    ("source", "why"),
    [
        ('\n{{ servng("web") }}', "line 2: 'servng' is unknown. Did you mean serving?"),
        ('{{ range service "web" }}', "Jinja2"),
    ],
)
def test_a_faulty_template_is_explained(file, source, why):
    file.with_name("settings.json.j2").write_text(source)
    assert why in fault(file)


def test_a_template_may_define_names(file):
    file.with_name("settings.json.j2").write_text(
        "{% if var %}{% set a = 1 %}{% macro f(x) %}{{ x }}{% endmacro %}{% endif %}"
        "{% for i in range(a) %}{{ f(loop.index), members, serving, rings, keys }}{% endfor %}"
    )
    assert Ran("agent", "check", str(file)).code == 0


def test_the_manual_lacks_the_hidden_flag():
    assert "--held-port" not in (ROOT / "docs/cli.md").read_text()
