"""The commands of the guide to dumps, as they stand there."""

import shutil

import pytest

from tests.e2e.docs.test_guides import PATH, ROOT, SHARDS, SOON_S, blocks, run_block

GUIDE = SHARDS.with_name("repair.md")


@pytest.mark.skipif(not shutil.which("jq", path=PATH), reason="needs jq")
def test_an_operator_finds_a_booking_and_its_writer_corrects_it_and_moves_to_two_groups(tmp_path):
    shutil.copytree(ROOT / "examples" / "booking", tmp_path, dirs_exist_ok=True)
    typed = "\n".join(["trap 'kill $(jobs -p) 2>/dev/null || :' EXIT", *blocks("sh", GUIDE)])
    typed = typed.replace(
        "trex service dump >", "trex config put motto welcome\ntrex service dump >"
    )
    more = """trex config get motto --config a/cluster.toml
trex cert issue w --role writer --config a/cluster.toml
trex service dump --config a/cluster.toml --credentials a/credentials/w || :
TREX_CONFIG=a/cluster.toml trex service dump || echo "one group: $?"
id=$(trex shards --json | jq -r '.[0].id')
{ for room in 1 2; do trex call --config b/cluster.toml booking $room 1 || :; done; } >b.txt 2>&1
grep -q "with the id $id" b.txt && echo "the loaded group is named by its id"
trex service load rooms.json --service hotel_sharded:Hotel --out rooms.seed || echo "again: $?"
kill $(jobs -p); wait"""
    typed = typed.removesuffix("kill $(jobs -p); wait") + more
    output = run_block(typed, tmp_path, PATH=PATH, TREX_DEADLINE=str(SOON_S))
    for expected in (*blocks("text", GUIDE), "Moved 128 buckets", "one group: 4", "again: 1"):
        assert expected.strip() in output, output
    assert "the loaded group is named by its id" in output, output
    assert "a dump needs the role admin" in output, output
    assert "welcome" in output.partition("Moved 128 buckets")[2], output
