"""Warnings about a user's class."""

from trex_paxos.service.definition.notices import NOTICES_MAX, TEXT_BYTES_MAX, Notices


def test_a_key_is_reported_once_until_it_is_withdrawn():
    notices, logged = Notices(), []
    notices.add("early", "before the log")
    notices.report_to(logged.append)
    notices.add("late", "first")
    notices.add("late", "second")
    assert logged == list(notices.texts) == ["before the log", "first"]
    notices.remove("late")
    notices.remove("unknown")
    assert notices.texts == ("before the log",)
    notices.add("late", "third")
    assert logged[2:] == ["third"]


def test_warnings_are_few_short_and_harmless_to_a_terminal():
    notices = Notices()
    for key in range(100):
        notices.add(key, "\x1b" + "é" * 5000)
    assert len(notices.texts) == NOTICES_MAX
    assert all(len(text.encode()) <= TEXT_BYTES_MAX for text in notices.texts)
    assert notices.texts[0].isprintable()
