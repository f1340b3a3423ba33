"""The archive's reader, on the journal of a voter that has started from a snapshot beyond it."""

from tests.voters.archive.scenes import GENESIS, Voter
from tests.voters.storage.journals import BALLOT, CLUSTER, SEGMENT_BYTES, VOTER
from trex_paxos.core.paxos.state import State
from trex_paxos.voters.storage.journal import Journal
from trex_paxos.voters.storage.reader import Cursor, Files


def test_asking_for_the_slot_after_the_old_journal_finds_no_corruption(tmp_path):
    """A listener that was up to date when the cluster was recovered asks for this slot."""
    voter = Voter(tmp_path)
    voter.fix(10)
    writer = voter.writer
    for state in (writer.state, State(BALLOT, 5000, bytes(32), (), GENESIS)):  # two restarts
        voter.close()
        writer.journal = Journal.open(
            voter.paths.journal, CLUSTER, VOTER, segment_bytes=SEGMENT_BYTES, retain_bytes=0
        )
        list(writer.journal.replay(writer.recovered))
        writer.state = state
        writer.journal.start(state)
    writer.fix(3)
    voter.close()

    files = Files(voter.paths, CLUSTER)
    files.refresh()
    for first in (11, 5001):
        cursor = Cursor(files, files.base_below(first))
        while cursor.advance():
            pass
        assert cursor.tip[0] == 5003
