"""Closing a dialog closes only that dialog."""

import itertools

import anyio
import pytest
from textual.app import App

from trex_paxos.dashboard.tabs.sql import Questions
from trex_paxos.dashboard.widgets import explain
from trex_paxos.dashboard.widgets.confirm import Choice
from trex_paxos.dashboard.widgets.explain import GoTo, Words

pytestmark = pytest.mark.anyio

DIALOGS = {
    "words": lambda: Words(lambda: "text"),
    "go-to": GoTo,
    "choice": lambda: Choice("title", (("label", "words", None),)),
    "questions": lambda: Questions(has_named_rings=False),
}


@pytest.mark.parametrize("kind", DIALOGS)
async def test_a_dialog_that_is_closed_twice_closes_no_other(kind):
    app, below, dialog = App(), GoTo(), DIALOGS[kind]()
    async with app.run_test() as pilot:
        await app.push_screen(below)
        await app.push_screen(dialog)
        dialog.dismiss()
        dialog.dismiss()
        await pilot.pause()
        assert app.screen is below


def test_closing_a_dialog_while_its_text_is_replaced_leaves_the_application_running(monkeypatch):
    monkeypatch.setattr(explain, "NEW_WORDS_S", 0.01)

    class Host(App):
        closed = 0
        replacing = None

        def on_mount(self):
            self.run_worker(self.user())

        def batch_update(self):  # Markdown calls this when it replaces its text
            if self.replacing and self.version >= 3:
                self.replacing.set()
            return super().batch_update()

        def words(self):
            self.version = next(self.versions)
            return f"- version {self.version}\n" * 12

        async def user(self):
            with anyio.move_on_after(50):
                for _ in range(4):
                    self.versions, self.replacing = itertools.count(), anyio.Event()
                    await self.push_screen(dialog := Words(self.words))
                    await self.replacing.wait()
                    await dialog.dismiss()
                    self.closed += 1
            self.exit()

    app = Host()
    app.run(headless=True)
    assert app.closed == 4
