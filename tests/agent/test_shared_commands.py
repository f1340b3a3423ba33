"""The files of one proxy in a real agent."""

RELOAD = """mkdir busy || touch overlapped
echo $(basename $TREX_FILE) $(cat a b) >> runs
rmdir busy
grep -q bad a && echo "line 1: no such color" && exit 1
exit 0
"""


def test_files_take_turns_and_the_status_shows_why_a_run_failed(machine, trex_client):
    def is_done(color):
        rows = machine.status()["files"]
        return not any(row["pending"] for row in rows) and color in runs.read_text()

    trex_client.put("color", "red")
    (runs := machine.files / "runs").touch()
    (machine.files / "reload").write_text(RELOAD)
    (machine.files / "t").write_text("{{ config.color }}\n")
    for name, check in {"a": "", "b": "check = 'sleep 0.2; test -s $TREX_FILE'"}.items():
        keys = f'template = "t"\nto = "{name}"\nthen = "sh reload"\n{check}'
        machine.write(name, f"[files.{name}]\n{keys}")
    machine.start()
    machine.until(lambda: is_done("red"))
    runs.write_text("")
    trex_client.put("color", "blue")
    machine.until(lambda: is_done("b blue") and is_done("a blue"))
    assert sorted(runs.read_text().splitlines()) == ["a blue blue", "b blue blue"]
    trex_client.put("color", "bad")
    machine.until(lambda: "line 1: no such color" in " ".join(machine.do("status").out.split()))
    assert not (machine.files / "overlapped").exists()
