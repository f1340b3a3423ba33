"""A careful reload, after a file has got a name that the agent ignores."""

from tests.helpers.command import Ran

STRICT = "--fail-on-warning"


def test_a_misnamed_file_removes_nothing(machine):
    machine.member("web", check_command="false")  # it need not be up
    machine.member("deleted")
    machine.write("list", '[files.list]\ntemplate = "t"\nto = "out"')
    (machine.files / "t").write_text("text")
    machine.start()
    machine.wait(web="starting", deleted="up")
    for name, table in ("list", "files.list"), ("web", "members.web"):
        wrong = (machine.files / f"{name}.toml").rename(machine.files / f"{name}.tml")
        ran = Ran("agent", "reload", STRICT)
        assert ran.code == 1 and f"remove {table}, because the agent ignores {wrong}" in ran.err
        wrong.rename(wrong.with_suffix(".toml"))
    assert "agent.reload.started" not in machine.log()

    (machine.files / "web.toml").rename(machine.files / "web.disabled")
    (machine.files / "deleted.toml").unlink()
    (machine.files / "other.tml").write_text("[files.list]\n[members.other]")
    assert machine.do("reload", STRICT).err.count("Removed the member") == 2
